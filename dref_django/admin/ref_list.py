"""The admin's list of refs."""

from __future__ import annotations

from typing import Any, Final

from django.forms.utils import flatatt
from django.http import HttpRequest, HttpResponse
from django.template import Context
from django.utils import translation
from django.utils.translation import gettext as _

from dref_django.exceptions import DRefError, NotFound
from dref_django.inputs.languages import language_of_formats
from dref_django.live.rendering import render
from dref_django.live.rendering.parts import classes_at
from dref_django.monitoring import undeclared
from dref_django.refs import catalog
from dref_django.refs.declared import known_ref
from dref_django.refs.ref import ref_for
from dref_django.rollouts.flag import ROLLOUTS, running_rollout
from dref_django.tags.elements import carried
from dref_django.tags.rights import showing

from . import rights
from .layout import Layout

PAGE: Final = 50
SHOWN: Final = 2048
"""The size in bytes of the largest value that the list shows."""
FOUND: Final = 50
"""The most declared refs that a search also lists because their name contains the text but does not begin with it."""


def listing(layout: Layout, request: HttpRequest) -> HttpResponse:
    """Shows one page of refs, sorted by name. Reads only the values that it shows."""
    rights.demand(rights.may_see_refs(request))
    prefix, after = request.GET.get("q", ""), request.GET.get("after", "")
    if "undeclared" in request.GET:
        return _undeclared(layout, request, prefix, after)
    found, following = catalog.page(prefix, after, PAGE, using=layout.using)
    found = catalog.with_values(found, largest=SHOWN)
    branches: list[str] = []
    others: list[str] = []
    complete = True
    if not after:
        branches, complete = catalog.branches(prefix, using=layout.using)
        if prefix:
            others = [name for name in catalog.containing(prefix, using=layout.using) if not name.startswith(prefix)]
    context = {
        "title": _("Refs"),
        "others": [(catalog.label(name), layout.url("change", object_id=name)) for name in others[:FOUND]],
        "more_others": len(others) > FOUND,
        "prefix": prefix,
        "filters": _filters(layout, prefix),
        "crumbs": _crumbs(layout, prefix),
        "branches": [(catalog.label(branch[len(prefix) :]), layout.url("changelist", q=branch)) for branch in branches],
        "more_branches": not complete,
        "rows": _rows(layout, request, found),
        "first": layout.url("changelist", q=prefix) if after else "",
        "following": layout.url("changelist", q=prefix, after=following) if following else "",
    }
    return layout.render("refs.html", context)


def _undeclared(layout: Layout, request: HttpRequest, prefix: str, after: str) -> HttpResponse:
    found, following = undeclared.page(prefix, after, PAGE, using=layout.using)
    found = catalog.with_values(found, largest=SHOWN)
    if not after:
        found = undeclared.rolled_out_flags(prefix, using=layout.using) + found
    context = {
        "title": _("Refs"),
        "prefix": prefix,
        "only_undeclared": True,
        "filters": _filters(layout, prefix),
        "rows": _rows(layout, request, found),
    }
    if after:
        context["first"] = layout.url("changelist", q=prefix, undeclared=1)
    if following:
        context["following"] = layout.url("changelist", q=prefix, undeclared=1, after=following)
    return layout.render("refs.html", context)


def _filters(layout: Layout, prefix: str) -> dict[str, str]:
    return {"all": layout.url("changelist", q=prefix), "undeclared": layout.url("changelist", q=prefix, undeclared=1)}


def _rows(layout: Layout, request: HttpRequest, found: list[catalog.StoredRef]) -> list[dict[str, Any]]:
    context = Context({"request": request})
    context.render_context.push()  # as a template does, so that the visitor is identified once for all rows
    with showing(context):  # signs a watch token for each value
        return [_row(layout, ref) for ref in found]


def _row(layout: Layout, ref: catalog.StoredRef) -> dict[str, Any]:
    is_large = ref.size > SHOWN
    shown, attributes = ("", {}) if is_large else _shown(layout, ref)
    is_live = not is_large and not ref.group
    changed = ref.changed
    if not ref.version and (state := running_rollout(ref.name, layout.using, _)):
        shown, is_live = state, False
        changed = catalog.find_all([ROLLOUTS + ref.name], using=layout.using)[0].changed
    if is_live:
        attributes |= carried(ref_for(ref.name, layout.using), "")
        del attributes["name"]  # the template writes it
    return {
        "ref": ref,
        "url": layout.url("change", object_id=ref.name),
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
            crumbs.append((catalog.label(prefix[start:place]), layout.url("changelist", q=prefix[:place])))
            start = place
    return crumbs
