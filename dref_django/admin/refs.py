"""The admin's pages of refs: the list, and one ref with its value, its history and a form."""

from __future__ import annotations

import json
from http import HTTPStatus
from typing import Any, Final

from django.contrib import messages
from django.contrib.admin.utils import unquote
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseRedirect

from dref_django.core.commands import ABSENT
from dref_django.core.names import is_reserved
from dref_django.exceptions import CounterOverflow, DRefError, InvalidName, InvalidValue, NotFound, ValueTooLarge
from dref_django.live import render
from dref_django.live.view import view_of
from dref_django.refs import catalog
from dref_django.refs.history import Missing, acting

from . import flags, rights
from .audit import NothingDone, recorded
from .frame import Frame
from .sparkline import sparkline

PAGE: Final = 50
SHOWN: Final = 2048
"""The list shows values of up to this many bytes."""
LEAST_ROWS: Final = 4
MOST_ROWS: Final = 24
"""Lines of the text area in which a value is changed."""


def listing(frame: Frame, request: HttpRequest) -> HttpResponse:
    """Shows one page of refs, sorted by name. Reads only the values that it shows."""
    rights.demand(rights.may_see_refs(request))
    prefix, after = request.GET.get("q", ""), request.GET.get("after", "")
    found, following = catalog.page(prefix, after, PAGE, using=frame.using)
    found = catalog.with_values(found, largest=SHOWN)
    branches, complete = ([], True) if after else catalog.branches(prefix, using=frame.using)
    context = {
        "title": "Refs",
        "prefix": prefix,
        "crumbs": _crumbs(frame, prefix),
        "branches": [(catalog.label(branch[len(prefix) :]), frame.url("changelist", q=branch)) for branch in branches],
        "more_branches": not complete,
        "rows": [_row(frame, ref) for ref in found],
        "first": frame.url("changelist", q=prefix) if after else "",
        "following": frame.url("changelist", q=prefix, after=following) if following else "",
    }
    return frame.render("refs.html", context)


def _row(frame: Frame, ref: catalog.StoredRef) -> dict[str, Any]:
    is_large = ref.size > SHOWN
    return {
        "ref": ref,
        "url": frame.url("change", object_id=ref.name),
        "is_large": is_large,
        "shown": "" if is_large else _shown(ref),
        "live": not is_large and not ref.group,
    }


def _shown(ref: catalog.StoredRef) -> str:
    try:
        return render.display(view_of(ref.value()))
    except NotFound:  # declared without a default, and never set
        return render.EMPTY
    except DRefError as error:
        return str(error)


def _crumbs(frame: Frame, prefix: str) -> list[tuple[str, str]]:
    """The shorter prefixes, longest last, each with its address."""
    crumbs, start = [("all", frame.url("changelist"))], 0
    for place, character in enumerate(prefix, 1):
        if character in catalog.SEPARATORS or place == len(prefix):
            crumbs.append((catalog.label(prefix[start:place]), frame.url("changelist", q=prefix[:place])))
            start = place
    return crumbs


def one(frame: Frame, request: HttpRequest, object_id: str) -> HttpResponse:
    """Shows one ref. Users with the change permission get a form, which writes only if the version is unchanged.

    A declared ref that was never set shows its default, and can be set here.
    """
    rights.demand(rights.may_see_refs(request))
    name = unquote(object_id)
    try:
        ref = catalog.find(name, using=frame.using)
    except InvalidName as error:
        raise Http404(str(error)) from error
    flag = flags.flag_of(name, ref, frame.using)
    if request.method == "POST":
        rights.demand(rights.may(request, rights.CHANGE))
        if flag is not None and "seen" in request.POST:
            return flags.change(frame, request, flag)
        return _change(frame, request, name, ref)
    if ref is None and flag is None:
        raise Http404(f"{catalog.label(name)} has no value")
    return _show(frame, ref, name, **({} if flag is None else flags.rollout_of(flag)))


def _show(frame: Frame, ref: catalog.StoredRef | None, name: str, **more: Any) -> HttpResponse:
    text = None if ref is None else ref.text()
    changes = _changes(frame, name)
    context = {
        "title": catalog.label(name),
        "name": name,
        "ref": ref,
        "version": 0 if ref is None else ref.version,
        "pretty": "" if ref is None else _pretty(ref),
        "reserved": is_reserved(name),
        "editable": not is_reserved(name) and (ref is None or ref.version == ABSENT or text is not None),
        "entered": "" if text is None else json.dumps(json.loads(text), indent=2, ensure_ascii=False),
        "back": frame.url("changelist"),
        "changes": changes,
        "sparkline": sparkline([change["record"] for change in changes]),
        **more,
    }
    context["rows"] = min(max(LEAST_ROWS, context["entered"].count("\n") + 1), MOST_ROWS)
    return frame.render("ref.html", context, HTTPStatus.CONFLICT if more.get("conflict") else HTTPStatus.OK)


def _change(frame: Frame, request: HttpRequest, name: str, before: catalog.StoredRef | None) -> HttpResponse:
    entered, seen = request.POST.get("value", ""), request.POST.get("version", "")
    if not seen.isdecimal():
        raise Http404("the form was sent without a valid version")
    try:
        data = catalog.encoded(name, entered, using=frame.using)
    except (CounterOverflow, InvalidName, InvalidValue, ValueTooLarge) as error:
        return _show(frame, before, name, entered=entered, version=int(seen), refused=str(error))
    message = f"Changed from version {seen}" if int(seen) else "Set for the first time"
    try:
        with recorded(request, catalog.label(name), message, object_id=name), acting(request.user.get_username()):
            other = catalog.put(name, data, expect=int(seen), using=frame.using)
            if other is not None:
                raise NothingDone
    except NothingDone:
        return _show(frame, other if other and other.version else None, name, entered=entered, conflict=True)
    messages.success(request, f"The value of {catalog.label(name)} was changed.")
    return HttpResponseRedirect(frame.url("change", object_id=name))


def _changes(frame: Frame, name: str) -> list[dict[str, Any]]:
    """Returns the history. Each record comes with the JSON text that restores its old value, if there is one."""
    found = []
    for record in catalog.records(name, using=frame.using):
        text = None if isinstance(record.old, Missing | None) else catalog.text_of(name, record.old, using=frame.using)
        found.append({"record": record, "old": _display(record.old), "new": _display(record.new), "revert": text})
    return found


def _display(value: Any) -> str:
    try:
        return repr(value) if isinstance(value, Missing) else render.display(view_of(value))
    except DRefError:
        return repr(value)


def _pretty(ref: catalog.StoredRef) -> str:
    try:
        return json.dumps(view_of(ref.value()), indent=2, ensure_ascii=False)
    except NotFound:  # declared without a default, and never set
        return render.EMPTY
    except DRefError as error:
        return f"{error}\n\n{ref.data!r}"
