"""The admin's pages of settings. Each class that declares refs gets one form."""

from functools import partial
from http import HTTPStatus
from typing import Any

from django.contrib.admin.utils import unquote
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.translation import gettext as _
from django.utils.translation import pgettext

from dref_django.admin import rights
from dref_django.admin.layout import Layout
from dref_django.admin.search import Search
from dref_django.admin.users import with_names
from dref_django.backends import settings as conf
from dref_django.models import RefFlag, RefSettings
from dref_django.refs import catalog
from dref_django.refs.declared import declared_classes
from dref_django.refs.history import LastChange
from dref_django.rollouts.flag import Flag, running_rollout, state_in_words
lazy from dref_django.refs.base import BaseRef

from .editor import Editor, Sheet
from .history import last_changes
from .labels import refs_of, title_of


def listing(layout: Layout, request: HttpRequest) -> HttpResponse:
    rights.demand(rights.may_see(request, RefSettings))
    search = Search(request)
    rows = []
    for path, owner in sorted(declared_classes().items()):
        refs = refs_of(owner, layout.using)
        labels = [label for _ref, label in refs]
        names = [catalog.label(ref.name) for ref, _label in refs]
        if labels and search.matches(path, title_of(owner), *labels, *names):
            rows.append((title_of(owner), layout.url("form", object_id=path), path, ", ".join(labels)))
    if len(rows) == 1 and not search.text and len(conf.aliases()) == 1:  # there is nothing to choose
        return HttpResponseRedirect(rows[0][1])
    return layout.render("settings_list.html", {"title": pgettext("dref", "Settings"), "rows": rows})


def form(layout: Layout, request: HttpRequest, object_id: str) -> HttpResponse:
    rights.demand(rights.may_see(request, RefSettings))
    path = unquote(object_id)
    owner = declared_classes().get(path)
    if owner is None or not (refs := refs_of(owner, layout.using)):
        raise Http404(f"no class {path} with refs is declared in this process")
    action = layout.action(title_of(owner), layout.url("form", object_id=path))
    if request.method == "POST":
        rights.demand(rights.may_change(request, RefSettings))
        action.form_again = partial(_form_again, layout, request, refs)
    sheet = Sheet(refs, layout)
    if request.method == "POST":
        if any(isinstance(editor.ref, Flag) and editor.is_in(request.POST) for editor in sheet.editors):
            rights.demand(rights.may_change(request, RefFlag))
        if sheet.save(request):
            return HttpResponseRedirect(action.back)
    changes = last_changes([editor.stored.name for editor in sheet.editors], layout.using)
    context = {
        "title": title_of(owner),
        "sheet": sheet,
        "rows": [_row(layout, request, editor, changes.get(editor.stored.name)) for editor in sheet.editors],
    }
    return layout.render("settings.html", context, HTTPStatus.CONFLICT if sheet.is_contested else HTTPStatus.OK)


def _form_again(layout: Layout, request: HttpRequest, refs: list[tuple[BaseRef[Any], str]]) -> HttpResponse:
    sheet = Sheet(refs, layout, unsaved=request.POST)
    rows = [{"editor": editor} for editor in sheet.editors]
    context = {"title": layout.current_action.name, "sheet": sheet, "rows": rows}
    return layout.render("settings.html", context, HTTPStatus.SERVICE_UNAVAILABLE)


def _row(layout: Layout, request: HttpRequest, editor: Editor, last_change: LastChange | None) -> dict[str, Any]:
    """Returns the template data for one row of the settings form. For a flag, the admin's flag permissions apply too.

    A flag that is on for some visitors shows its state as text, because a checkbox would say "off".
    """
    name = editor.stored.name
    entry = RefFlag if isinstance(editor.ref, Flag) else RefSettings
    state = ""
    if isinstance(editor.ref, Flag):
        is_locked = not rights.may_change(request, RefSettings) or not rights.may_change(request, RefFlag)
        if is_locked or (running_rollout(name, layout.using) and not editor.is_edited):
            state = state_in_words(editor.ref, _, with_names)
    row: dict[str, Any] = {"editor": editor, "state": state, "address": "", "last_change": None}
    if rights.may_see(request, entry):
        row["address"] = layout.url("change", object_id=name, entry=entry)
        row["last_change"] = last_change
    return row
