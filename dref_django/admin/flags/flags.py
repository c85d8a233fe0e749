"""The admin's pages of flags. Each flag has one control: off, on for some visitors, or on."""

from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import Any

from django.contrib import messages
from django.contrib.admin.utils import unquote
from django.http import Http404, HttpRequest, HttpResponse, JsonResponse
from django.utils.translation import gettext as _
from django.utils.translation import pgettext

from dref_django.admin import rights
from dref_django.admin.actions import Action
from dref_django.admin.audit import NothingDone
from dref_django.admin.layout import Layout
from dref_django.admin.refs.history import last_changes
from dref_django.admin.refs.labels import setting_labels
from dref_django.admin.search import Search
from dref_django.admin.sparkline import sparkline
from dref_django.admin.users import unknown_users, with_names
from dref_django.core.names import is_reserved
from dref_django.exceptions import Conflict, InvalidName, InvalidValue
from dref_django.models import RefFlag
from dref_django.refs import catalog
from dref_django.refs.base import UNSET
from dref_django.refs.declared import declared_ref, known_ref
from dref_django.refs.internal import help_text_of
from dref_django.refs.transactions import transaction
from dref_django.rollouts.audience import unknown_attributes
from dref_django.rollouts.flag import Flag, flag_for, flags_of
from dref_django.rollouts.rollout import Rollout, Rules, changed

from .flag_form import Entries
from .flag_groups import search_groups
from .flag_history import change_at, changes_of
from .flag_switch import OFF, ON, SOME, STATES, Switch, title_of


def _switchable(using: str) -> list[Flag]:
    """Returns the backend's flags, without those whose name now belongs to another kind of ref or to a model row."""
    return [flag for flag in flags_of(using) if known_ref(flag.name, using) is None or _is_declared(flag)]


def _is_declared(flag: Flag) -> bool:
    """Whether code declares this flag by name. A ref field's flag is not: model or ref permissions apply to it."""
    return declared_ref(flag.name, flag.using) is flag


def flag_of(name: str, ref: catalog.StoredRef | None, using: str) -> Flag | None:
    """Returns the flag with this stored name, or None. An undeclared boolean counts as a flag; a ref field does not."""
    if is_reserved(name):
        return None
    flag = flag_for(name, using)
    if known_ref(name, using) is not None:
        return flag if _is_declared(flag) else None
    is_flag = flag.rollout.get() is not None if ref is None else ref.type == "bool"
    return flag if is_flag else None


def listing(layout: Layout, request: HttpRequest) -> HttpResponse:
    rights.demand(rights.may_see(request, RefFlag))
    search, labels = Search(request), setting_labels(layout.using)
    flags = _switchable(layout.using)
    found = [flag for flag in flags if search.matches(catalog.label(flag.name), title_of(request, flag, labels))]
    rows = sorted((Switch(layout, request, flag, labels) for flag in found), key=lambda each: each.title.casefold())
    changes = last_changes([each.flag.name for each in rows], layout.using)
    for each in rows:
        each.last_change = changes.get(each.flag.name)
    return layout.render("flags.html", {"title": pgettext("dref", "Flags"), "rows": rows})


def one(layout: Layout, request: HttpRequest, object_id: str) -> HttpResponse:
    rights.demand(rights.may_see(request, RefFlag))
    name = unquote(object_id)
    prepare_action(layout, request, name)
    flag = next((each for each in _switchable(layout.using) if each.name == name), None)
    if flag is None:
        return layout.missing(name)
    return page(layout, request, flag)


def prepare_action(layout: Layout, request: HttpRequest, name: str) -> None:
    """Prepares the answer to a POST that changes a flag. Call it before the first call of the backend."""
    with suppress(InvalidName):
        _action(layout, request, flag_for(name, layout.using))


def _action(layout: Layout, request: HttpRequest, flag: Flag) -> Action:
    back = layout.url("change", object_id=flag.name)
    if _is_from_list(request):
        back = layout.url("changelist", q=request.POST["q"])
    action = layout.action(title_of(request, flag, setting_labels(layout.using)), back)
    action.form_again = partial(_show_as_posted, layout, request, flag) if _has_rules(request) else None
    return action


def _has_rules(request: HttpRequest) -> bool:
    return "percent" in request.POST


def _is_from_list(request: HttpRequest) -> bool:
    return "q" in request.POST


def page(layout: Layout, request: HttpRequest, flag: Flag, ref: catalog.StoredRef | None = None) -> HttpResponse:
    """Shows a flag's admin page, or handles a POST that changes, previews or reverts its state or rollout.

    `ref` is the stored ref, whose details are shown on the pages under "Refs".
    """
    if request.method == "POST" or "groups" in request.GET:
        rights.demand(rights.may_change(request, layout.entry))
    if "groups" in request.GET:
        return JsonResponse(search_groups(request.GET["groups"]))
    action, labels = _action(layout, request, flag), setting_labels(layout.using)
    switch = Switch(layout, request, flag, labels)
    if request.method != "POST":
        return _show(layout, request, switch, ref)
    if "preview" in request.POST:
        return _preview(request, switch)
    try:
        if request.POST.get("seen") != switch.seen and not _turns_off(request, switch):
            raise NothingDone
        if "revert" in request.POST:
            change = change_at(switch, request.POST["revert"])
            if change is None:
                raise Http404("there is no such change")
            if change["obstacle"]:
                return action.not_done(str(change["obstacle"]), messages.ERROR)
            _revert(layout, switch, change)
        elif not _is_as_posted(request, switch):
            _save(layout, request, switch)
        else:
            return action.not_done(_with_loss(request, switch, _("Nothing was changed.")), messages.INFO)
    except Conflict, NothingDone:
        return _report_conflict(layout, request, Switch(layout, request, flag, labels), ref)
    except (InvalidValue, ValueError) as error:
        return _show(layout, request, switch, ref, _("Nothing was changed. %(error)s") % {"error": error})
    return action.done(_with_loss(request, switch, Switch(layout, request, flag, labels).sentence))


def _turns_off(request: HttpRequest, switch: Switch) -> bool:
    """Whether the POST turns the flag off. That keeps the rules, so it may come from an outdated page."""
    return request.POST.get("state") == OFF and "revert" not in request.POST and switch.state != OFF


def _report_conflict(
    layout: Layout, request: HttpRequest, switch: Switch, ref: catalog.StoredRef | None
) -> HttpResponse:
    """Answers a POST from a page that did not show the current state, as after a double click. Keeps a form's input."""
    action = layout.current_action
    if _is_as_posted(request, switch):
        return action.not_done(_with_loss(request, switch, switch.sentence), messages.INFO)
    text = _("Somebody else has changed this in the meantime, so your change was not saved.")
    if _is_from_list(request) or "revert" in request.POST:
        return action.not_done(action.named(text), messages.ERROR)
    text += " " + _("Your entries are still in the form. Save again to apply them.")
    return _show(layout, request, switch, ref, text, HTTPStatus.CONFLICT)


def _is_as_posted(request: HttpRequest, switch: Switch) -> bool:
    """Whether the flag already has the state and the rules that the POST asks for."""
    if "revert" in request.POST:
        change = change_at(switch, request.POST["revert"])
        if change is None:
            return False
        if change["is_of_rules"]:
            return bool(change["restores"] == switch.rollout)
        return switch.state_for(change["restores"], switch.rollout) == switch.state
    if request.POST.get("state", switch.state) != switch.state:
        return False
    try:
        rules = _posted_rules(request, switch)
        return not rules or changed(switch.rollout, rules) == switch.rollout
    except InvalidValue, ValueError:
        return False


def _posted_rules(request: HttpRequest, switch: Switch) -> Rules:
    """Returns the rules to save. There are none with Off and On, so that a mistake in them cannot delay the switch."""
    if _is_from_list(request) or request.POST.get("state", switch.state) != SOME:
        return {}
    return Entries(switch.rollout, request.POST).rules()


def _with_loss(request: HttpRequest, switch: Switch, text: str) -> str:
    """Puts a sentence before a message if the user has edited the rules, and then chosen Off or On."""
    hides_rules = _has_rules(request) and request.POST.get("state") in (OFF, ON)
    if hides_rules and Entries(switch.rollout, request.POST).is_edited:
        text = _("Your changes to the rules were not saved. To save rules, choose “For some”.") + " " + text
    return text


def _save(layout: Layout, request: HttpRequest, switch: Switch) -> None:
    """Saves the state or rollout rules that were posted in a flag's form."""
    state = request.POST.get("state", switch.state)
    if state not in switch.states:
        raise Http404("this flag has no such state")
    if rules := _posted_rules(request, switch):
        with layout.changing(switch.flag.name, switch.title, "Rollout changed"):
            switch.flag.roll_out(**rules)
    elif state != SOME:
        _write(layout, switch, state == ON)
    elif switch.rollout is not None:
        _write(layout, switch, UNSET)
    else:
        raise InvalidValue(_("Choose who gets it: a percentage, groups, users or staff."))


def _write(layout: Layout, switch: Switch, value: Any) -> None:
    """Sets a flag for everybody, or deletes its value for UNSET. Raises `NothingDone` after a concurrent change.

    Off is the emergency switch, so it also replaces such a change.
    """
    name, using = switch.flag.name, layout.using
    message = f"Changed from version {switch.version}" if switch.version else "Set for the first time"
    if switch.state == SOME:
        message = "Rollout suspended"
    with layout.changing(name, switch.title, message):
        if value is UNSET:
            is_done = not switch.version or catalog.remove(name, expect=switch.version, using=using)
        else:
            data = catalog.validated(name, value, using=using)
            expect = None if value is False else switch.version
            is_done = catalog.put(name, data, expect=expect, using=using) is None
        if not is_done:
            raise NothingDone


def _revert(layout: Layout, switch: Switch, change: dict[str, Any]) -> None:
    old = change["restores"]
    if change["is_of_rules"]:
        with layout.changing(switch.flag.name, switch.title, "Rollout changed"), transaction(using=layout.using):
            if switch.flag.rollout.version() != switch.rules_version:
                raise NothingDone
            switch.flag.rollout.get_and_set(old, ttl="keep")  # unlike set(), it keeps the rules of a later release
    else:
        _write(layout, switch, old)


def _preview(request: HttpRequest, switch: Switch) -> HttpResponse:
    """Returns a JSON response with a sentence that says who would get the flag under the posted, unsaved rules."""
    try:
        sentence = _sentence(changed(switch.rollout, Entries(switch.rollout, request.POST).rules()))
    except (InvalidValue, ValueError) as error:
        sentence = str(error)
    return JsonResponse({"sentence": sentence})


def _sentence(rollout: Rollout | None) -> str:
    if rollout is None or not rollout.has_audience:
        return _("With these rules, nobody gets it.")
    text = _("With these rules, it is on for %(rules)s.")
    if not rollout.is_running():
        text = _("With these rules, nobody gets it now: %(rules)s.")
    return text % {"rules": with_names(rollout).describe(_)}


def _show_as_posted(layout: Layout, request: HttpRequest, flag: Flag) -> HttpResponse:
    """Renders only the flag's form, with the user's entries. It does not call the backend."""
    context = {
        "title": layout.current_action.name,
        "switch": {"help_text": help_text_of(flag), "seen": request.POST.get("seen", ""), "states": STATES},
        "chosen": request.POST.get("state"),
        "entries": Entries(None, request.POST, is_unknown=True),
    }
    return layout.render("flag.html", context, HTTPStatus.SERVICE_UNAVAILABLE)


def _show(
    layout: Layout,
    request: HttpRequest,
    switch: Switch,
    ref: catalog.StoredRef | None,
    refused: str = "",
    status: int = HTTPStatus.OK,
) -> HttpResponse:
    """Renders a flag's page. After a POST that was `refused`, its form has the user's entries."""
    rollout, changes = switch.rollout, changes_of(switch)
    entries = Entries(rollout, None if _is_from_list(request) or "revert" in request.POST else request.POST)
    chosen = request.POST.get("state", SOME if "rules" in request.GET else switch.state)
    context = {
        "title": switch.title,
        "switch": switch,
        "chosen": chosen if chosen in switch.states else switch.state,
        "entries": entries,
        "refused": refused,
        "sentence": "" if entries.is_edited else _sentence(rollout),
        "doubts": [] if rollout is None else rollout.doubts(_),
        "unknown_attributes": unknown_attributes(rollout, request),
        "unknown_users": unknown_users(rollout),
        "changes": changes,
        "last_change": last_changes([switch.flag.name], layout.using).get(switch.flag.name),
        "editable": True,
        "version": switch.version,
    }
    if layout.is_inspector:
        context |= {
            "ref": ref,
            "stored_name": switch.name,
            "removal": layout.url("remove", object_id=switch.flag.name),
            "has_default": _is_declared(switch.flag),
        }
        if rollout is None:  # a line of on and off cannot show a rollout
            context["sparkline"] = sparkline(catalog.records(switch.flag.name, using=layout.using))
    return layout.render("flag.html", context, status)
