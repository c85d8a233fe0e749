"""Evaluates flags for the visitor of a live page, in its language and with what `MIDDLEWARE` sets on a request.

Most websockets skip `MIDDLEWARE`, so that a page view passes it only once. It runs after all if the function in
`DREF_VISITOR_ATTRIBUTES` looks for an attribute that the request lacks, and again after each recheck if it has set that
attribute.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext
from copy import copy
from typing import Any, Final, NoReturn

from django.core.handlers.asgi import ASGIRequest
from django.utils import translation

from dref_django.backends import scopes
from dref_django.live.access import handshake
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
    """A request that has not passed `MIDDLEWARE`. It notes the attributes that it was asked for, but lacks."""

    missed: frozenset[str] = frozenset()

    def __getattr__(self, name: str) -> NoReturn:
        if not _is_lasting(name):
            self.missed |= {name}
        raise AttributeError(f"the request of a live page has no attribute {name!r}")


class _ProvisionalVisitor(RequestVisitor):
    """The visitor of a `_BareRequest`. Once `needs_middleware` is true, its decisions must be discarded.

    `earlier` is the last request that has passed the middleware, or None.
    """

    def __init__(self, request: _BareRequest, earlier: Any) -> None:
        super().__init__(request)
        self._bare = request
        self._earlier = earlier

    @property
    def needs_middleware(self) -> bool:
        """Whether an attribute was missed that the middleware may set."""
        missed = self._bare.missed
        if missed and self._earlier is not None:
            return not missed.isdisjoint(dir(self._earlier))
        return bool(missed)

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
        self._used: Any = None
        """The last request of the login from which a visitor was made."""
        self._outdated: Any = None
        """What `_used` was at the last recheck."""
        self._visitor: Visitor | None = None
        """The visitor, cached with its groups and attributes until the user is reloaded."""
        self._language = ""
        """The language of the page for which `_visitor` was made, or "" for that of the connection."""

    def change_user(self, user: Any) -> None:
        self._user = user
        self._visitor = None
        self._outdated = self._used
        if self._login.request is not None:  # a middleware that has admitted the visitor before may do so again
            self._may_run_middleware = True

    async def decide(self, flag: Flag, language: str = "") -> Decision | None:
        """Returns whether the flag is on for the visitor, or None if that needs `MIDDLEWARE`, which is failing.

        `language` is that of the request that has rendered the flag's tag, if it is known.
        """
        if self._visitor is None or language != self._language:
            self._language = language
            self._visitor = self._new_visitor()
        visitor = self._visitor
        with translation.override(language) if language else nullcontext():
            if scopes.of_page.get() is None:
                decision = await flag.aexplain(visitor)
            else:  # the visitor's groups are in the page's schema
                decision = await in_thread(flag.explain, visitor)
        if not (isinstance(visitor, _ProvisionalVisitor) and visitor.needs_middleware):
            return decision
        self._visitor = None  # also if the middleware fails, since other flags may not need it
        if not await self._run_middleware():
            return None
        return await self.decide(flag, language)

    def _new_visitor(self) -> Visitor:
        scope = {**self._scope, "user": self._user}
        passed = self._login.request
        self._used = passed
        if self._may_run_middleware and (passed is None or passed is self._outdated):
            return _ProvisionalVisitor(self._in_language(_bare_request(scope, passed)), passed)
        if passed is None:
            return RequestVisitor(self._in_language(request_of(scope)))
        return RequestVisitor(self._in_language(_whole_request(scope, passed)))

    def _in_language(self, request: Any) -> Any:
        if self._language:
            request.LANGUAGE_CODE = self._language
        return request

    async def _run_middleware(self) -> bool:
        """Gives the login a new request that has passed `MIDDLEWARE`, or else logs why that is not possible.

        Returns False after a server error, which may be over at the next try.
        """
        problem = self._login.rejection
        if not problem:
            visit = await handshake.serve(self._scope, is_recheck=True)
            if visit.status >= 500:
                report(f"flags are stale on a live page, because MIDDLEWARE answered with status {visit.status}")
                return False
            problem = self._login.take_request(visit)
        if problem:
            self._may_run_middleware = False
            report(f"on a live page, the function of {SETTING} lacks what MIDDLEWARE sets now, because {problem}")
        return True


class PollVisitors:
    """The visitor of one poll, in the languages of its page."""

    def __init__(self, request: Any) -> None:
        self._request = request
        self._visitors: dict[str, Visitor] = {}

    @contextmanager
    def speaking(self, language: str) -> Iterator[object]:
        """Activates `language`, and yields a visitor whose request has it. "" stands for the poll's own language."""
        if not language:
            yield self._request
            return
        if language not in self._visitors:
            request = copy(self._request)
            request.LANGUAGE_CODE = language
            self._visitors[language] = RequestVisitor(request)
        with translation.override(language):
            yield self._visitors[language]


def _is_lasting(name: str) -> bool:
    """Whether a request's attribute is never a reason to run the middleware.

    Visitors look for "auth" in every request, and `copy()` looks for special methods.
    """
    return name == "auth" or name.startswith("__")


def _bare_request(scope: Mapping[str, Any], earlier: Any) -> _BareRequest:
    """Returns a request without the attributes that the middleware has set on an `earlier` one, which may be None."""
    request: _BareRequest = request_of(scope, _BareRequest)
    if earlier is not None:
        for name, value in vars(_whole_request(scope, earlier)).items():
            if name in vars(request) or name == "session" or _is_lasting(name):
                setattr(request, name, value)
    return request


def _whole_request(scope: Mapping[str, Any], passed: Any) -> Any:
    """Returns a copy of a request that has `passed` the middleware, for the current user of the connection."""
    request = copy(passed)
    vars(request).update({name: value for name, value in vars(request_of(scope)).items() if name in _OF_CONNECTION})
    # Our own entries are about the response, such as its cookie, and that was sent long ago.
    request.META = {key: value for key, value in passed.META.items() if not key.startswith("dref_django.")}
    return request
