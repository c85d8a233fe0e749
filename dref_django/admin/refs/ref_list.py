"""The admin's list of refs."""

from typing import Any, Final

from django.forms.utils import flatatt
from django.http import HttpRequest, HttpResponse
from django.template import Context
from django.utils import translation
from django.utils.translation import gettext as _

from dref_django.admin import rights
from dref_django.admin.layout import Layout
from dref_django.admin.search import SCAN_SIZE, Search
from dref_django.admin.users import with_names
from dref_django.exceptions import DRefError, NotFound
from dref_django.inputs.languages import language_of_formats
from dref_django.live.rendering import render
from dref_django.live.rendering.parts import classes_at
from dref_django.monitoring import undeclared
from dref_django.monitoring.ref_fields import without_rows
from dref_django.refs import catalog
from dref_django.refs.declared import declared_names, declared_ref, known_ref
from dref_django.refs.internal import label_of
from dref_django.refs.ref import ref_for
from dref_django.rollouts.flag import ROLLOUTS, running_rollout
from dref_django.tags.elements import carried
from dref_django.tags.tokens import showing

from .labels import setting_labels

PAGE: Final = 50
SHOWN: Final = 2048
"""The size in bytes of the largest value that the list shows."""


def listing(layout: Layout, request: HttpRequest) -> HttpResponse:
    """Shows one page of refs, sorted by name. Reads only the values that it shows.

    `prefix` chooses a branch of the tree of names. Unlike a search, that is fast however many refs there are.
    """
    rights.demand(rights.may_see_refs(request))
    search = Search(request)
    prefix = request.GET.get("prefix", "")
    only_undeclared = "undeclared" in request.GET
    found = catalog.with_values(_find(layout, search, prefix, only_undeclared), largest=SHOWN)
    if only_undeclared and not search.after:
        flags = undeclared.rolled_out_flags(prefix, using=layout.using)
        found = [flag for flag in flags if search.matches(flag.label)] + found
    context = {
        "title": _("Refs"),
        "prefix": prefix,
        "only_undeclared": only_undeclared,
        "filters": {
            "all": layout.url("changelist", q=search.text, prefix=prefix),
            "undeclared": layout.url("changelist", q=search.text, prefix=prefix, undeclared=1),
        },
        "by_prefix": layout.url("changelist", prefix=search.text, undeclared="1" if only_undeclared else ""),
        "crumbs": _crumbs(layout, prefix),
        "rows": _rows(layout, request, found),
        **search.context(),
    }
    if not (only_undeclared or search.text or search.after):
        branches, complete = catalog.branches(prefix, using=layout.using)
        context["branches"] = [
            (catalog.label(branch[len(prefix) :]), layout.url("changelist", prefix=branch)) for branch in branches
        ]
        context["more_branches"] = not complete
    return layout.render("refs.html", context)


def _find(layout: Layout, search: Search, prefix: str, only_undeclared: bool) -> list[catalog.StoredRef]:
    using = layout.using
    labels = _labels(using) if search.text else {}
    size = SCAN_SIZE if search.text or only_undeclared else PAGE

    def read(after: str) -> tuple[list[catalog.StoredRef], str]:
        refs, cursor = catalog.page(prefix, after, size, using=using)
        refs = [ref for ref in refs if search.matches(ref.label, labels.get(ref.name, ""))]
        if only_undeclared:
            unused = {ref.name for ref in undeclared.among(refs, using=using)}
            unused.update(without_rows({ref.name: ref.version for ref in refs}, using))
            refs = [ref for ref in refs if ref.name in unused]
        return refs, cursor

    return search.scan(read, lambda ref: ref.name, PAGE)


def _labels(using: str) -> dict[str, str]:
    """Returns the labels of declared refs, by stored name."""
    refs = {name: declared_ref(name, using) for name in declared_names(using=using)}
    return setting_labels(using) | {
        name: label for name, ref in refs.items() if ref is not None and (label := label_of(ref))
    }


def _rows(layout: Layout, request: HttpRequest, found: list[catalog.StoredRef]) -> list[dict[str, Any]]:
    context = Context({"request": request})
    context.render_context.push()  # as a template does, so that the visitor is identified once for all rows
    with showing(context):  # signs a watch token for each value
        return [_row(layout, ref) for ref in found]


def _row(layout: Layout, ref: catalog.StoredRef) -> dict[str, Any]:
    is_large = ref.size > SHOWN
    shown, attributes = ("", {}) if is_large else _shown(layout, ref)
    is_live = not is_large and not ref.group and not ref.is_damaged
    changed = ref.changed
    if ref.is_unset and (state := running_rollout(ref.name, layout.using, _, with_names)):
        shown, is_live = state, False
        changed = catalog.find_all([ROLLOUTS + ref.name], using=layout.using)[0].changed
    if is_live:
        attributes |= carried(ref_for(ref.name, layout.using), "")
        del attributes["name"]  # the template writes it
    return {
        "ref": ref,
        "url": layout.url_from_list(ref.name),
        "changed": changed,
        "is_large": is_large,
        "shown": shown,
        "attributes": flatatt(attributes),
        "live": is_live,
    }


def _shown(layout: Layout, ref: catalog.StoredRef) -> tuple[str, dict[str, str]]:
    declared = known_ref(ref.name, layout.using)
    classes = {object} if declared is None else classes_at(declared, "")
    try:
        with translation.override(language_of_formats()):
            return render.formatted(ref.value(), classes, {"on": "on", "off": "off"})
    except NotFound:  # declared without a default, and never set
        return render.formatted(None, classes, {})
    except DRefError as error:
        return str(error), {}


def _crumbs(layout: Layout, prefix: str) -> list[tuple[str, str]]:
    """Returns the breadcrumbs for a name prefix: (label, URL) for each of its parts, beginning with "all"."""
    crumbs, start = [(_("all"), layout.url("changelist"))], 0
    for place, character in enumerate(prefix, 1):
        if character in catalog.SEPARATORS or place == len(prefix):
            crumbs.append((catalog.label(prefix[start:place]), layout.url("changelist", prefix=prefix[:place])))
            start = place
    return crumbs
