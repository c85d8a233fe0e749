"""The admin's page of limits: their rates, and the counts of one key."""

from functools import partial
from http import HTTPStatus
from typing import Any, Final

from django.http import Http404, HttpRequest, HttpResponse
from django.utils.text import Truncator
from django.utils.translation import gettext as _

from dref_django.admin import rights
from dref_django.admin.actions import Action
from dref_django.admin.audit import NothingDone
from dref_django.admin.layout import Layout
from dref_django.admin.search import Search
from dref_django.admin.users import key_of_username
from dref_django.limits import catalog
from dref_django.limits.limit import Limit

PAGE: Final = 100
SHOWN: Final = 100
"""The most characters of a key that a message repeats."""


def listing(layout: Layout, request: HttpRequest) -> HttpResponse:
    rights.demand(rights.may_see_refs(request))
    declared = catalog.limits(layout.using)
    if "name" in request.GET:
        return _one(layout, request, [each for each in declared if each.name == request.GET["name"]])
    search = Search(request)
    found = search.page((each for each in declared if search.matches(each.name)), lambda each: each.name, PAGE)
    choices = {"refuse": _("denies calls"), "allow": _("allows calls"), "raise": _("raises an error")}
    context = {
        "title": _("Limits"),
        "rows": [(each, choices[each.unavailable], layout.url("limits", name=each.name)) for each in found],
        **search.context(),
    }
    return layout.render("limits.html", context)


def _one(layout: Layout, request: HttpRequest, alike: list[Limit]) -> HttpResponse:
    """Shows a rate limit's admin page, and on POST shows or resets the usage of one key, such as a user's id.

    `alike` are all limits with this name, which share their counts. POST keeps keys out of access logs.
    """
    if not alike:
        raise Http404("this process declares no such limit")
    limit = alike[0]
    action = layout.action(limit.name, layout.url("limits", name=limit.name))
    typed = request.POST.get("key", "")
    context: dict[str, Any] = {"title": limit.name, "rates": [", ".join(each.rates) for each in alike], "key": typed}
    action.form_again = partial(layout.render, "limit.html", context, HTTPStatus.SERVICE_UNAVAILABLE)
    if "reset" in request.POST:
        rights.demand(rights.may(request, rights.CHANGE))
        return _reset(action, limit, typed)
    if request.method == "POST":
        context["found"] = _look_up(alike, typed)
    return layout.render("limit.html", context)


def _look_up(alike: list[Limit], typed: str) -> list[dict[str, Any]]:
    """Returns the usage of the typed key, and that of the user who has it as their username."""
    key = catalog.typed_key(alike[0], typed)
    found = [_usage(alike, key, key or _("Calls without a key"))]
    users_key = key_of_username(key) if key else None
    if users_key is not None and users_key != key:
        found.append(_usage(alike, users_key, _("The user %(name)s (key %(key)s)") % {"name": key, "key": users_key}))
    return [each for each in found if each["has_counts"]] or found[-1:]


def _usage(alike: list[Limit], key: str, title: str) -> dict[str, Any]:
    usages = [usage for each in alike for usage in each.usage(key)]
    return {"key": key, "title": title, "usages": usages, "has_counts": any(usage.used for usage in usages)}


def _reset(action: Action, limit: Limit, key: str) -> HttpResponse:
    what = _("The key “%(key)s”") % {"key": Truncator(key).chars(SHOWN)} if key else _("The count without a key")
    try:
        with action.recorded(f"limit {limit.name}", "Reset one key"):
            if not limit.reset(key):
                raise NothingDone
    except NothingDone:
        return action.not_done(_("%(what)s has no recorded usage; nothing was done.") % {"what": what})
    return action.done(_("%(what)s was reset.") % {"what": what})
