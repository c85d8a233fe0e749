"""The admin's page of one ref or setting: its value, its history, and the forms that change, reset and delete it."""

from __future__ import annotations

import json
from http import HTTPStatus
from typing import Any, Final

from django.contrib import messages
from django.contrib.admin.utils import unquote
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.translation import gettext as _

from dref_django.core.commands import ABSENT
from dref_django.core.names import is_reserved
from dref_django.exceptions import CounterOverflow, DRefError, InvalidName, InvalidValue, NotFound, ValueTooLarge
from dref_django.inputs.scalars import with_plain_lines
from dref_django.live.protocol.json_view import view_of
from dref_django.live.rendering import render
from dref_django.refs import catalog
from dref_django.refs.base import UNSET
from dref_django.refs.declared import known_ref
from dref_django.rollouts.flag import Flag, running_rollout

from . import flags, rights
from .audit import NothingDone
from .editor import Sheet
from .history import changes_of
from .inputs import MOST_ROWS, refuse_other_kind
from .labels import setting_labels
from .layout import Layout
from .sparkline import sparkline

LEAST_ROWS: Final = 4
"""Lines of the text area in which a value is changed as JSON."""


def one(frame: Layout, request: HttpRequest, object_id: str) -> HttpResponse:
    """Shows one ref. Users with the change permission get the form of its type, or a text area of JSON.

    A declared ref that was never set shows its default, and can be set here.
    """
    name = _permitted_name(frame, request, object_id)
    ref = _find(frame, name)
    flag = flags.flag_of(name, ref, frame.using)
    is_posted_as_value = "version" in request.POST and "seen" not in request.POST
    if flag is not None and not is_posted_as_value:
        return flags.page(frame, request, flag, ref)
    is_whole = ("json" in request.GET and frame.is_inspector) or "value" in request.POST
    sheet = None if is_whole else _sheet(frame, name)
    if request.method == "POST":
        rights.demand(rights.may_change(request, frame.entry))
        if sheet is None:
            return _change(frame, request, name, ref)
        if sheet.save(request):
            return HttpResponseRedirect(frame.url("change", object_id=name))
    if ref is None:
        raise Http404(f"{catalog.label(name)} has no value")
    return _show(frame, ref, name, sheet=sheet, conflict=sheet is not None and sheet.is_contested)


def _permitted_name(frame: Layout, request: HttpRequest, object_id: str) -> str:
    """The pages of settings reach only the refs of settings forms, and of those no flags."""
    rights.demand(rights.may_see(request, frame.entry))
    name = unquote(object_id)
    if not frame.is_inspector:
        rights.demand(name in setting_labels(frame.using) and not isinstance(known_ref(name, frame.using), Flag))
    return name


def _find(frame: Layout, name: str) -> catalog.StoredRef | None:
    try:
        return catalog.find(name, using=frame.using)
    except InvalidName as error:
        raise Http404(str(error)) from error


def _sheet(frame: Layout, name: str) -> Sheet | None:
    """None where the type gives the inspector no better form than JSON."""
    declared = known_ref(name, frame.using)
    sheet = None if declared is None or is_reserved(name) else Sheet([(declared, _title(frame, name))], frame)
    if sheet is None or not frame.is_inspector:
        return sheet
    (editor,) = sheet.editors
    return None if editor.inputs[0].is_json and not editor.is_record else sheet


def _title(frame: Layout, name: str) -> str:
    if not frame.is_inspector:
        return setting_labels(frame.using)[name]
    declared = known_ref(name, frame.using)
    return ("" if declared is None else str(declared._label)) or catalog.label(name)


def _has_default(frame: Layout, name: str) -> bool:
    declared = known_ref(name, frame.using)
    return declared is not None and declared._default is not UNSET


def _show(frame: Layout, ref: catalog.StoredRef | None, name: str, **more: Any) -> HttpResponse:
    text = None if ref is None else ref.text()
    changes = changes_of(name, frame.using)
    declared = known_ref(name, frame.using)
    context = {
        "title": _title(frame, name),
        "name": name,
        "stored_name": catalog.label(name),
        "help_text": "" if declared is None else declared._help_text,
        "ref": ref,
        "version": 0 if ref is None else ref.version,
        "pretty": "" if ref is None else _pretty(ref),
        "reserved": is_reserved(name),
        "editable": not is_reserved(name) and (ref is None or ref.version == ABSENT or text is not None),
        "entered": _indented(text),
        "back": frame.url("changelist"),
        "here": frame.url("change", object_id=name),
        "as_json": frame.url("change", object_id=name, json=1),
        "removal": frame.url("remove", object_id=name),
        "has_default": _has_default(frame, name),
        "changes": changes,
        "sparkline": sparkline([change["record"] for change in changes]),
        **more,
    }
    context["rows"] = min(max(LEAST_ROWS, context["entered"].count("\n") + 1), MOST_ROWS)
    return frame.render("ref.html", context, HTTPStatus.CONFLICT if more.get("conflict") else HTTPStatus.OK)


def _indented(text: str | None) -> str:
    return "" if text is None else json.dumps(json.loads(text), indent=2, ensure_ascii=False)


def _seen_version(request: HttpRequest) -> int:
    seen = request.POST.get("version", "")
    if not seen.isdecimal() or len(seen) > 19:
        raise Http404("the form was sent without a valid version")
    return int(seen)


def _change(frame: Layout, request: HttpRequest, name: str, before: catalog.StoredRef | None) -> HttpResponse:
    """Saves a whole value, only if the version is unchanged."""
    entered, seen = request.POST.get("value", ""), _seen_version(request)
    is_current = before is not None and before.version == seen and not running_rollout(name, frame.using)
    current = before.text() if before is not None and is_current else None
    if before is not None and is_current and with_plain_lines(entered) == _indented(current):
        return _unchanged(frame, request, name)
    try:
        data = catalog.encoded(name, entered, using=frame.using)
        if (declared := known_ref(name, frame.using)) is not None:
            value = declared._decode_or_fail(data)
            if current is not None and catalog.text_of(name, value, using=frame.using) == current:
                return _unchanged(frame, request, name)
            refuse_other_kind(declared, value)
    except (CounterOverflow, InvalidName, InvalidValue, ValueTooLarge) as error:
        return _show(frame, before, name, entered=entered, version=seen, refused=str(error))
    message = f"Changed from version {seen}" if seen else "Set for the first time"
    try:
        with frame.changing(name, _title(frame, name), message):
            other = catalog.put(name, data, expect=seen, using=frame.using)
            if other is not None:
                raise NothingDone
    except NothingDone:
        return _show(frame, other if other and other.version else None, name, entered=entered, conflict=True)
    messages.success(request, _("The value of %(name)s was changed.") % {"name": _title(frame, name)})
    return HttpResponseRedirect(frame.url("change", object_id=name))


def _unchanged(frame: Layout, request: HttpRequest, name: str) -> HttpResponse:
    messages.info(request, _("Nothing was changed."))
    return HttpResponseRedirect(frame.url("change", object_id=name))


def remove(frame: Layout, request: HttpRequest, object_id: str) -> HttpResponse:
    """Asks, then deletes the stored value. For a ref with a declared default that is a change: a reset."""
    name = _permitted_name(frame, request, object_id)
    ref, resets, title = _find(frame, name), _has_default(frame, name), _title(frame, name)
    is_allowed = rights.may_change(request, frame.entry) if resets else rights.may(request, rights.DELETE)
    rights.demand(is_allowed and not is_reserved(name))
    page = frame.url("change", object_id=name)
    after = page if resets else frame.url("changelist")
    if ref is None or ref.version == ABSENT:
        messages.info(request, _("Nothing was changed."))
        return HttpResponseRedirect(after)
    if request.method != "POST":
        question = _("Reset %(name)s to its default?") if resets else _("Delete %(name)s?")
        context = {"ref": ref, "pretty": _pretty(ref), "resets": resets, "back": page}
        return frame.render("remove.html", {"title": question % {"name": title}, **context})
    seen, message = _seen_version(request), "Reset to its default" if resets else "Deleted"
    try:
        with frame.changing(name, _title(frame, name), message):
            if not catalog.remove(name, expect=seen, using=frame.using):
                raise NothingDone
    except NothingDone:
        messages.error(request, _("Somebody else changed it while you were looking. Nothing was changed."))
        return HttpResponseRedirect(page)
    done = _("%(name)s has its default again.") if resets else _("%(name)s was deleted.")
    messages.success(request, done % {"name": title})
    return HttpResponseRedirect(after)


def _pretty(ref: catalog.StoredRef) -> str:
    try:
        return json.dumps(view_of(ref.value()), indent=2, ensure_ascii=False)
    except NotFound:  # declared without a default, and never set
        return render.EMPTY
    except DRefError as error:
        return f"{error}\n\n{ref.data!r}"
