"""The admin's page of one ref or setting: its value, its history, and the forms that change, reset and delete it."""

import json
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from http import HTTPStatus
from typing import Any, Final

from django.contrib import messages
from django.contrib.admin.utils import unquote
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.translation import gettext as _

from dref_django.admin import rights
from dref_django.admin.actions import Action
from dref_django.admin.audit import NothingDone
from dref_django.admin.flags import flags
from dref_django.admin.flags.flag_switch import Switch
from dref_django.admin.layout import Layout
from dref_django.admin.sparkline import sparkline
from dref_django.core.commands import ABSENT
from dref_django.core.errors.partial_work import after_first_change
from dref_django.core.names import is_reserved
from dref_django.exceptions import CounterOverflow, DRefError, InvalidName, InvalidValue, NotFound, ValueTooLarge
from dref_django.inputs.scalars import with_plain_lines
from dref_django.live.protocol.json_view import view_of
from dref_django.live.rendering import render
from dref_django.monitoring.ref_fields import without_rows
from dref_django.refs import catalog
from dref_django.refs.declared import declared_ref, known_ref
from dref_django.refs.internal import choices_of, decode_or_fail, has_default, help_text_of, label_of
from dref_django.rollouts.flag import Flag, flag_for, running_rollout

from .editor import Sheet, is_counter
from .history import SUPERSEDED, changes_of, last_changes
from .inputs import MOST_ROWS, refuse_other_kind
from .labels import setting_labels

LEAST_ROWS: Final = 4
"""The minimum height, in lines, of the text area in which a value is edited as JSON."""
ROW_IS_GONE: Final = "Nothing was changed, because the row of this value no longer exists."


def one(layout: Layout, request: HttpRequest, object_id: str) -> HttpResponse:
    """Shows the admin page of one ref. Users with the change permission can edit the value, in a form or as JSON.

    A declared ref that was never set shows its default, and can be set here. Flags have their own kind of admin page.
    """
    name = _permitted_name(layout, request, object_id)
    action = layout.action(_title(layout, name), layout.url("change", object_id=name))
    if "seen" in request.POST:  # a flag's form
        flags.prepare_action(layout, request, name)
    elif "version" in request.POST and "revert" not in request.POST and rights.may_change(request, layout.entry):
        action.form_again = partial(_form_again, layout, request, name)
    ref = _find(layout, name)
    flag = flags.flag_of(name, ref, layout.using)
    is_posted_as_value = "version" in request.POST and "seen" not in request.POST
    if flag is not None and not is_posted_as_value:
        return flags.page(layout, request, flag, ref)
    if ref is not None and without_rows({name: ref.version}, layout.using):
        return _leftover(layout, request, ref)
    is_whole = ("json" in request.GET and layout.is_inspector) or "value" in request.POST
    sheet = None if is_whole else _sheet(layout, name)
    if request.method == "POST":
        rights.demand(rights.may_change(request, layout.entry))
        if _is_superseded(layout, request, name):
            return action.not_done(str(SUPERSEDED), messages.ERROR)
        if sheet is None:
            return _change(layout, request, name, ref)
        if sheet.save(request):
            return HttpResponseRedirect(action.back)
    if ref is None:
        return layout.missing(name)
    return _show(layout, ref, name, sheet=sheet, conflict=sheet is not None and sheet.is_contested)


def _form_again(layout: Layout, request: HttpRequest, name: str) -> HttpResponse:
    """Shows the posted form after a failure, without calling the backend."""
    declared = known_ref(name, layout.using)
    title = layout.current_action.name
    sheet = None
    if declared is not None and "value" not in request.POST:
        sheet = Sheet([(declared, title)], layout, unsaved=request.POST)
    entered = request.POST.get("value", "")
    context = {
        "title": title,
        "stored_name": catalog.label(name),
        "is_unsaved": True,
        "version": _seen_version(request),
        "sheet": sheet if sheet is not None and sheet.editors else None,
        "editable": True,
        "entered": entered,
        "rows": _rows(entered),
        "overwrites": "overwrite" in request.POST,
        "back": layout.list_url(),
    }
    return layout.render("ref.html", context, HTTPStatus.SERVICE_UNAVAILABLE)


def _leftover(layout: Layout, request: HttpRequest, ref: catalog.StoredRef) -> HttpResponse:
    """Shows the value of a ref field whose row is gone. It can only be deleted."""
    if ref.version == ABSENT:
        return layout.missing(ref.name)
    if request.method == "POST":
        rights.demand(rights.may_change(request, layout.entry))
        return layout.current_action.not_done(ROW_IS_GONE, messages.ERROR)
    return _show(layout, ref, ref.name, is_leftover=True, editable=False, has_default=False)


def _permitted_name(layout: Layout, request: HttpRequest, object_id: str) -> str:
    """Returns the ref's name from the URL, after checking that the user may view it on this admin page.

    Admin pages under "Refs" allow every ref. Other admin pages allow only the refs of settings forms, except flags.
    """
    rights.demand(rights.may_see(request, layout.entry))
    name = unquote(object_id)
    if not layout.is_inspector:
        rights.demand(name in setting_labels(layout.using) and not isinstance(known_ref(name, layout.using), Flag))
    return name


def _find(layout: Layout, name: str) -> catalog.StoredRef | None:
    try:
        return catalog.find(name, using=layout.using)
    except InvalidName as error:
        raise Http404(str(error)) from error


def _sheet(layout: Layout, name: str) -> Sheet | None:
    """Returns a form with inputs for the ref's declared type, or None if the ref is undeclared or internal.

    On the pages under "Refs", also returns None if the whole form would be one JSON input for a non-record value.
    """
    declared = known_ref(name, layout.using)
    sheet = None if declared is None or is_reserved(name) else Sheet([(declared, _title(layout, name))], layout)
    if sheet is not None and sheet.broken:
        raise InvalidValue(f"This ref cannot be used: {' '.join(sheet.broken.values())}")
    if sheet is None or not layout.is_inspector:
        return sheet
    (editor,) = sheet.editors
    return None if editor.inputs[0].is_json and not editor.is_record else sheet


def _title(layout: Layout, name: str) -> str:
    if not layout.is_inspector:
        return setting_labels(layout.using)[name]
    declared = known_ref(name, layout.using)
    return ("" if declared is None else label_of(declared)) or catalog.label(name)


def _show(layout: Layout, ref: catalog.StoredRef | None, name: str, **more: Any) -> HttpResponse:
    text = None if ref is None else ref.text()
    changes = changes_of(name, layout.using)
    declared = known_ref(name, layout.using)
    context = {
        "title": _title(layout, name),
        "name": name,
        "stored_name": catalog.label(name),
        "help_text": "" if declared is None else help_text_of(declared),
        "is_of_row": declared is not None and declared_ref(name, layout.using) is None,
        "choices": [] if declared is None else list(choices_of(declared)),
        "ref": ref,
        "version": 0 if ref is None else ref.version,
        "pretty": "" if ref is None else _pretty(ref),
        "reserved": is_reserved(name),
        "editable": not is_reserved(name) and (ref is None or ref.version == ABSENT or text is not None),
        "entered": _indented(text),
        "back": layout.list_url(),
        "here": layout.url("change", object_id=name),
        "as_json": layout.url("change", object_id=name, json=1),
        "removal": layout.url("remove", object_id=name),
        "has_default": declared is not None and has_default(declared),
        "changes": changes,
        "last_change": last_changes([name], layout.using).get(name),
        "sparkline": sparkline([change["record"] for change in changes]),
        **more,
    }
    context["rows"] = _rows(context["entered"])
    status = HTTPStatus.CONFLICT if more.get("conflict") else HTTPStatus.OK
    return layout.render("ref.html", context, status)


def _rows(text: str) -> int:
    return min(max(LEAST_ROWS, text.count("\n") + 1), MOST_ROWS)


def _indented(text: str | None) -> str:
    return "" if text is None else json.dumps(json.loads(text), indent=2, ensure_ascii=False)


def _seen_version(request: HttpRequest) -> int:
    seen = request.POST.get("version", "")
    if not seen.isdecimal() or len(seen) > 19:
        raise Http404("the form was sent without a valid version")
    return int(seen)


def _expected_version(layout: Layout, request: HttpRequest, name: str) -> int | None:
    """Returns the version that the user saw, or None (any version) after the form has reported a counter's conflict."""
    if "overwrite" in request.POST and is_counter(known_ref(name, layout.using)):
        return None
    return _seen_version(request)


def _is_superseded(layout: Layout, request: HttpRequest, name: str) -> bool:
    """Whether the request asks for a revert that may undo later changes."""
    if "revert" not in request.POST:
        return False
    allowed = [change["record"].when.isoformat() for change in changes_of(name, layout.using) if not change["obstacle"]]
    return request.POST["revert"] not in allowed


def _change(layout: Layout, request: HttpRequest, name: str, before: catalog.StoredRef | None) -> HttpResponse:
    """Handles the POST of a ref's whole new value. Saves it only if the ref still has the version that the user saw.

    A value that was typed is shown again if it is not saved. A revert has no form to return to.
    """
    action = layout.current_action
    entered = request.POST.get("value", "")
    seen = _seen_version(request)
    expected = _expected_version(layout, request, name)
    is_plain = before is not None and not running_rollout(name, layout.using)
    current = before.text() if before is not None and is_plain else None
    if before is not None and is_plain and with_plain_lines(entered) == _indented(current):
        return _unchanged(action)
    try:
        data = catalog.encoded(name, entered, using=layout.using)
        if (declared := known_ref(name, layout.using)) is not None:
            value = decode_or_fail(declared, data)
            if current is not None and catalog.text_of(name, value, using=layout.using) == current:
                return _unchanged(action)
            refuse_other_kind(declared, value)
    except (CounterOverflow, InvalidName, InvalidValue, ValueTooLarge) as error:
        if "revert" in request.POST:
            return action.not_done(_("Nothing was changed. %(error)s") % {"error": error}, messages.ERROR)
        return _show(
            layout, before, name, entered=entered, version=seen, refused=str(error), overwrites=expected is None
        )
    message = f"Changed from version {seen}" if seen else "Set for the first time"
    try:
        with layout.changing(name, action.name, message):
            other = catalog.put(name, data, expect=expected, using=layout.using)
            if other is not None:
                raise NothingDone
    except NothingDone:
        if other is not None and other.data == data:  # as after a double click
            return _unchanged(action)
        if "revert" in request.POST:
            return _overtaken(action)
        theirs = other if other and other.version else None
        return _show(layout, theirs, name, entered=entered, conflict=True, overwrites=is_counter(declared))
    return action.done(_("The value of %(name)s was changed.") % {"name": action.name})


def _unchanged(action: Action) -> HttpResponse:
    return action.not_done(_("Nothing was changed."), messages.INFO)


def _overtaken(action: Action) -> HttpResponse:
    text = _("Somebody else has changed this in the meantime, so your change was not saved.")
    return action.not_done(text, messages.ERROR)


def remove(layout: Layout, request: HttpRequest, object_id: str) -> HttpResponse:
    """Deletes a ref's value after confirmation. A reset to a default needs only the change permission."""
    name = _permitted_name(layout, request, object_id)
    title = _title(layout, name)
    page = layout.url("change", object_id=name)
    action = layout.action(title, page)
    ref = _find(layout, name)
    orphan = None if ref is None else without_rows({name: ref.version}, layout.using).get(name)
    declared = known_ref(name, layout.using)
    resets = orphan is None and declared is not None and has_default(declared)
    is_allowed = rights.may_change(request, layout.entry) if resets else rights.may(request, rights.DELETE)
    rights.demand(is_allowed and not is_reserved(name))
    after = page if resets else layout.list_url()
    # An undeclared flag is deleted with its rules. Deleting only its value would resume the rollout.
    flag = flag_for(name, layout.using)
    has_rules = declared is None and catalog.find(flag.rollout.name, using=layout.using) is not None
    if has_rules:
        (ref,) = catalog.find_all([name], using=layout.using)
    if ref is None or (ref.version == ABSENT and not has_rules):
        action.back = after
        return _unchanged(action)
    if request.method != "POST":
        rules = Switch(layout, request, flag, {}).words if has_rules else ""
        return _confirmation(layout, ref, resets=resets, rules=rules)
    if _is_superseded(layout, request, name):
        return action.not_done(str(SUPERSEDED), messages.ERROR)
    seen = _seen_version(request)
    try:
        with layout.changing(name, title, "Reset to its default" if resets else "Deleted", deletes=not resets):
            last_step: AbstractContextManager[None] = nullcontext()
            if has_rules and seen == ref.version:
                flag.rollout.delete()
                last_step = after_first_change(f"The rollout of {ref.label!r} was deleted. Repeat the deletion.", name)
            with last_step:
                if orphan is None:
                    is_done = catalog.remove(name, expect=_expected_version(layout, request, name), using=layout.using)
                else:
                    is_done = orphan._replace(version=seen).delete()
            if not is_done:
                raise NothingDone
    except NothingDone:
        if resets and "revert" not in request.POST and is_counter(declared):
            return _confirmation(layout, ref, resets=True, overwrites=True)
        return _overtaken(action)
    action.back = after
    done = _("“%(name)s” was reset to its default.") if resets else _("“%(name)s” was deleted.")
    return action.done(done % {"name": title})


def _confirmation(
    layout: Layout, ref: catalog.StoredRef, *, resets: bool, rules: str = "", overwrites: bool = False
) -> HttpResponse:
    """Asks whether to delete a value, or an undeclared flag's `rules`. With `overwrites`, it reports a conflict."""
    question = _("Reset %(name)s to its default?") if resets else _("Delete %(name)s?")
    sheet = None if layout.is_inspector else _sheet(layout, ref.name)
    pretty = _pretty(ref) if sheet is None else sheet.editors[0].words
    context = {
        "title": question % {"name": _title(layout, ref.name)},
        "ref": ref,
        "pretty": rules or pretty,
        "resets": resets,
        "overwrites": overwrites,
        "back": layout.url("change", object_id=ref.name),
    }
    return layout.render("remove.html", context, HTTPStatus.CONFLICT if overwrites else HTTPStatus.OK)


def _pretty(ref: catalog.StoredRef) -> str:
    try:
        return json.dumps(view_of(ref.value()), indent=2, ensure_ascii=False)
    except NotFound:  # declared without a default, and never set
        return render.EMPTY
    except DRefError as error:
        return f"{error}\n\n{ref.data!r}"
