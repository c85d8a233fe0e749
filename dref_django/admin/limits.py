"""The admin's page of limits: their rates, and the counts of one key."""

from __future__ import annotations

from typing import Any, Final

from django.contrib import messages
from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext as _

from dref_django.limits import catalog
from dref_django.limits.limit import Limit

from . import rights
from .audit import NothingDone, recorded
from .layout import Layout

PAGE: Final = 100


def listing(layout: Layout, request: HttpRequest) -> HttpResponse:
    rights.demand(rights.may_see_refs(request))
    declared = catalog.limits(layout.using)
    if "name" in request.GET:
        return _one(layout, request, [each for each in declared if each.name == request.GET["name"]])
    prefix, after = request.GET.get("q", ""), request.GET.get("after", "")
    found = [each for each in declared if each.name.startswith(prefix) and each.name > after]
    choices = {"refuse": _("denies calls"), "allow": _("allows calls"), "raise": _("raises an error")}
    context = {
        "title": _("Limits"),
        "prefix": prefix,
        "rows": [(each, choices[each.unavailable], layout.url("limits", name=each.name)) for each in found[:PAGE]],
        "first": layout.url("limits", q=prefix) if after else "",
        "following": layout.url("limits", q=prefix, after=found[PAGE - 1].name) if len(found) > PAGE else "",
    }
    return layout.render("limits.html", context)


def _one(layout: Layout, request: HttpRequest, alike: list[Limit]) -> HttpResponse:
    """Shows a rate limit's admin page, and on POST shows or resets the usage of one key, such as a user's id.

    `alike` are all limits with this name, which share their counts. POST keeps keys out of access logs.
    """
    if not alike:
        raise Http404("this process declares no such limit")
    limit = alike[0]
    context: dict[str, Any] = {"title": limit.name, "rates": [", ".join(each.rates) for each in alike]}
    if request.method == "POST":
        key = catalog.typed_key(limit, request.POST.get("key", ""))
        if "reset" in request.POST:
            _reset(request, limit, key)
        usages = [usage for each in alike for usage in each.usage(key)]
        context |= {"key": key, "usages": usages, "has_counts": any(usage.used for usage in usages)}
    return layout.render("limit.html", context)


def _reset(request: HttpRequest, limit: Limit, key: str) -> None:
    rights.demand(rights.may(request, rights.CHANGE))
    try:
        with recorded(request, f"limit {limit.name}", "Reset one key"):
            if not limit.reset(key):
                raise NothingDone
        messages.success(request, _("The key was reset."))
    except NothingDone:
        messages.warning(request, _("The key has no recorded usage; nothing was done."))
