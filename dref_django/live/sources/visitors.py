"""Evaluates flags for the visitor of a websocket or event stream, with what `MIDDLEWARE` sets on a request.

Most websockets skip `MIDDLEWARE`, so that a page view passes it only once. It runs after all if the function in
`DREF_VISITOR_ATTRIBUTES` looks for an attribute that the request lacks.
"""

from __future__ import annotations

from collections.abc import Mapping
from copy import copy
from typing import Any, Final, NoReturn

from django.core.handlers.asgi import ASGIRequest

from dref_django.live.access import handshake, tenants
from dref_django.live.access.logins import Login
from dref_django.live.access.sync_calls import in_thread
from dref_django.rollouts.attributes import SETTING
from dref_django.rollouts.facts import MissingFact, report
from dref_django.rollouts.flag import Flag
from dref_django.rollouts.rollout import Decision
from dref_django.rollouts.visitor import RequestVisitor, Visitor, request_of

_OF_CONNECTION: Final = ("user", "auser", "resolver_match", "LANGUAGE_CODE")
"""What is not taken from the middleware. `LocaleMiddleware` would choose the language by the websocket's path."""


class _BareRequest(ASGIRequest):
    """A request that has not passed `MIDDLEWARE`. It notes whether it was asked for an attribute that it lacks."""

    has_missed = False

    def __getattr__(self, name: str) -> NoReturn:
        # Visitors look for "auth" in every request, and private names are usually caches.
        if name != "auth" and not name.startswith("_"):
            self.has_missed = True
        raise AttributeError(f"the request of a live page has no attribute {name!r}")


class _ProvisionalVisitor(RequestVisitor):
    """The visitor of a `_BareRequest`. Once `needs_middleware` is true, its decisions must be discarded."""

    def __init__(self, request: _BareRequest) -> None:
        super().__init__(request)
        self._bare = request

    @property
    def needs_middleware(self) -> bool:
        return self._bare.has_missed

    def attribute(self, name: str) -> Any:
        try:
            return super().attribute(name)
        except MissingFact:
            if not self.needs_middleware:
                raise
            return None  # the error would be logged, although the next decision may well succeed


class PageVisitor:
    """The visitor of one live page. Use it on the page's event loop, for one decision at a time."""

    def __init__(self, scope: Mapping[str, Any], login: Login, user: Any) -> None:
        self._scope = {"type": "websocket", "headers": [], **scope}
        self._login = login
        self._user = user
        self._may_run_middleware = True
        self._visitor: Visitor | None = None
        """The visitor, cached with its groups and attributes until the user is reloaded."""

    def change_user(self, user: Any) -> None:
        self._user = user
        self._visitor = None

    async def decide(self, flag: Flag) -> Decision | None:
        """Returns whether the flag is on for the visitor, or None if that needs `MIDDLEWARE`, which is failing."""
        if self._visitor is None:
            self._visitor = self._new_visitor()
        visitor = self._visitor
        if tenants.current.get() is None:
            decision = await flag.aexplain(visitor)
        else:  # the visitor's groups are in the tenant's schema
            decision = await in_thread(flag.explain, visitor)
        if not (isinstance(visitor, _ProvisionalVisitor) and visitor.needs_middleware):
            return decision
        if not await self._run_middleware():
            return None
        self._visitor = None
        return await self.decide(flag)

    def _new_visitor(self) -> Visitor:
        scope = {**self._scope, "user": self._user}
        if self._login.request is not None:
            return RequestVisitor(_merged(self._login.request, request_of(scope)))
        if self._may_run_middleware:
            return _ProvisionalVisitor(request_of(scope, _BareRequest))
        return RequestVisitor(request_of(scope))

    async def _run_middleware(self) -> bool:
        """Gives the login a request that has passed `MIDDLEWARE`, or else logs why there is none.

        Returns False after a server error, which may be over at the next try.
        """
        problem = self._login.rejection
        if not problem and self._login.request is None:
            visit = await handshake.serve(self._scope, is_recheck=True)
            if visit.status >= 500:
                report(f"flags are stale on a live page, because MIDDLEWARE answered with status {visit.status}")
                return False
            problem = self._login.take_request(visit)
        self._may_run_middleware = False
        if problem:
            report(f"on a live page, the function of {SETTING} lacks what MIDDLEWARE sets, because {problem}")
        return True


def _merged(passed: Any, bare: ASGIRequest) -> Any:
    """Returns a copy of a request that has `passed` the middleware, for the current user of the connection."""
    request = copy(passed)
    vars(request).update({name: value for name, value in vars(bare).items() if name in _OF_CONNECTION})
    # Our own entries are about the response, such as its cookie, and that was sent long ago.
    request.META = {key: value for key, value in passed.META.items() if not key.startswith("dref_django.")}
    return request
