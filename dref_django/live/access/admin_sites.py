"""Asks the admin site whether it admits a staff member, before `view_ref` lets them watch refs from a page.

A site's `has_permission()` may demand more than `is_staff`, such as a second factor.
"""

from collections.abc import Callable
from contextvars import ContextVar, Token
from copy import copy
from typing import Any, Final

from django.apps import apps
from django.urls import NoReverseMatch, Resolver404, get_script_prefix, resolve, reverse


class _Visit:
    """The request for which the policy is being asked. It remembers the answer, as a page may ask for many names."""

    def __init__(self, get_request: Callable[[], Any]) -> None:
        self.get_request = get_request
        self.user: Any = None
        self.is_admitted = False


_visit: Final[ContextVar[_Visit | None]] = ContextVar("dref_django.admin_visit", default=None)


def asked_with(get_request: Callable[[], Any]) -> Token[_Visit | None]:
    """Gives `admit` its request during the `with` block. `get_request` is called only for staff."""
    return _visit.set(_Visit(get_request))


def admit(user: Any) -> bool:
    """Whether an admin site that has our pages admits the user. True without such a site, or outside `asked_with`."""
    visit = _visit.get()
    if visit is None or not apps.is_installed("django.contrib.admin"):
        return True
    if visit.user is not user:
        request = copy(visit.get_request())
        request.user = user
        visit.is_admitted = _is_admitted(request)
        visit.user = user
    return visit.is_admitted


def _is_admitted(request: Any) -> bool:
    from django.contrib.admin.sites import all_sites

    model = apps.get_model("dref_django", "Ref")
    sites = [site for site in all_sites if site.is_registered(model)]
    # The default site always has our pages, also in a project that serves only a stricter site of its own.
    if len(sites) > 1 and (served := [site for site in sites if _is_served(site)]):
        return any(site.has_permission(request) for site in served)
    return all(site.has_permission(request) for site in sites)


def _is_served(site: Any) -> bool:
    try:
        path = reverse(f"{site.name}:index").removeprefix(get_script_prefix())
        return getattr(resolve(f"/{path}").func, "admin_site", None) is site
    except NoReverseMatch, Resolver404:
        return False
