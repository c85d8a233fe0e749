"""Keeps the users of live pages up to date: each session is read again once per RECHECK, for all of its pages.

Logging out ends the rights of the session's pages at once in the process that served the logout.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import logging
from collections.abc import Mapping
from importlib import import_module
from typing import Any, NamedTuple, TypeAlias

from django.conf import settings
from django.contrib.auth import SESSION_KEY, get_user
from django.contrib.auth.models import AnonymousUser
from django.contrib.auth.signals import user_logged_out
from django.http import HttpRequest
from django.utils.functional import LazyObject, empty

from dref_django.core.hooks.no_trace import read_only
from dref_django.live.page.connection import PageConnection

from . import project_middleware, tenants
from .sync_calls import in_thread

logger = logging.getLogger("dref_django")


class Login(NamedTuple):
    key: str
    """The session whose end takes the rights away; "" for none."""
    user: Any
    """The user whom a middleware has set, by a token for example; None where only the session says who it is."""
    session: Any = None
    """The session as it was when the page connected. Rights are signed for it."""
    scope: Mapping[str, Any] | None = None
    """The handshake, if the project's `MIDDLEWARE` has found the user in it. It can be asked again."""
    tenant: Any = None


class UserSession:
    """The pages of one session on one event loop, from `join` until `leave`."""

    def __init__(self, login: Login, recheck: float) -> None:
        self._login, self._place = login, _place_of(login)
        self._loop = asyncio.get_running_loop()
        self._pages: set[PageConnection] = set()
        self._context = contextvars.copy_context()  # with the tenant
        self._task = self._loop.create_task(self._recheck(recheck))

    @classmethod
    def join(cls, page: PageConnection, login: Login, recheck: float) -> UserSession:
        """Adds the page to its session. A page without a session key gets a session of its own."""
        session = _sessions.get(_place_of(login)) if login.key else None
        if session is None:
            session = cls(login, recheck)
            if login.key:
                _sessions[session._place] = session
        session._pages.add(page)
        return session

    def leave(self, page: PageConnection) -> None:
        self._pages.discard(page)
        if self._pages:
            return
        self._task.cancel()
        if self._login.key:
            _sessions.pop(self._place, None)

    def log_out(self) -> None:
        """Makes the session's pages anonymous. May be called from any thread."""
        with contextlib.suppress(RuntimeError):  # the loop is closed, and its pages with it
            self._loop.call_soon_threadsafe(self._change_user, AnonymousUser(), True, context=self._context)

    def _change_user(self, user: Any, is_logout: bool = False) -> None:
        for page in self._pages:
            page.spawn(page.change_user(user, is_logout=is_logout))

    async def _recheck(self, seconds: float) -> None:
        while True:
            await asyncio.sleep(seconds)
            try:
                user = await user_of(self._login)
            except Exception:
                logger.exception("dref: the user of a session cannot be read again; its live pages are disconnected")
                for page in self._pages:
                    page.drop("your permission cannot be checked now")
            else:
                self._change_user(user)


_Place: TypeAlias = tuple[str, object, asyncio.AbstractEventLoop]
_sessions: dict[_Place, UserSession] = {}


def _place_of(login: Login) -> _Place:
    """Pages share a `UserSession` if they have the same session key, user, tenant and event loop."""
    user = None if login.user is None else (login.user.__class__, getattr(login.user, "pk", id(login.user)))
    return login.key, (user, login.scope is None, tenants.schema_of(login.tenant)), asyncio.get_running_loop()


def session_key(session: Any) -> str:
    return getattr(session, "session_key", None) or ""


async def login_of(session: Any, user: Any, scope: Mapping[str, Any] | None = None) -> tuple[Login, Any]:
    """Returns how a connection is authenticated, and its user.

    First comes a `user` whom the caller's middleware has set in place of the session's. Then comes the user whom the
    project's `MIDDLEWARE` finds in the handshake `scope`, and last the session's.
    """
    if not project_middleware.is_needed():
        scope = None
    is_unloaded = issubclass(type(user), LazyObject) and user._wrapped is empty
    if scope is None and not session_key(session) and not is_unloaded and getattr(user, "pk", None) is None:
        return Login("", user, session), AnonymousUser() if user is None else user
    return await in_thread(_read_login, session, user, scope)


def _read_login(session: Any, user: Any, scope: Mapping[str, Any] | None) -> tuple[Login, Any]:
    key = session_key(session)
    own_tenant = tenants.current.get()
    given = _given_login(session, user)
    if given and scope is not None and scope["type"] == "websocket":
        scope = None  # the project's Channels middleware has answered already
    visit = None if scope is None else project_middleware.ask(scope)
    if visit and _has_user(visit, key) and (given is None or visit.user == user):
        return Login(session_key(visit.session), visit.user, visit.session, scope, visit.tenant), visit.user
    if given:
        return given._replace(tenant=own_tenant), _stored_user(user)
    tenant = visit.tenant if visit else own_tenant
    with tenants.entered(tenant):
        stored = _stored_session(key)
        return Login(key, None, stored, None, tenant), _verified_user(stored)


def _has_user(visit: project_middleware.Visit, key: str) -> bool:
    """A sign-out is not stored, so it does not count. `RemoteUserMiddleware` makes one if a proxy omits its header."""
    if visit.user is None:
        return False
    if visit.session is None or SESSION_KEY in visit.session or getattr(visit.user, "is_authenticated", False):
        return True
    with tenants.entered(visit.tenant):
        return not _session_user(key).is_authenticated


def _given_login(session: Any, user: Any) -> Login | None:
    """None if `user` is only the session's."""
    key = session_key(session)
    # `session` has its data from the handshake. So a user who has logged out since is not taken for a token's.
    if user is None or (key and session.get(SESSION_KEY) == str(getattr(user, "pk", None))):
        return None
    of_session = _session_user(key)
    if user == of_session:
        return None
    return Login(key if of_session.is_authenticated else "", user, session)


async def user_of(login: Login) -> Any:
    """Reads the user again."""
    if not login.key and getattr(login.user, "pk", None) is None:
        return AnonymousUser() if login.user is None else login.user
    return await in_thread(_read_user, login)


def _read_user(login: Login) -> Any:
    of_session = _session_user(login.key)
    if login.user is None or login.user == of_session:
        return of_session
    if login.scope is not None:
        visit = project_middleware.ask(login.scope)
        return visit.user if visit and visit.user is not None else AnonymousUser()
    if login.key and not of_session.is_authenticated:
        return of_session
    return _stored_user(login.user)


def user_in(session: Any) -> Any:
    """The user of a session that others will use and may save. Loads it, so that async code can read it. Blocks."""
    session.keys()
    return _session_user(session_key(session))


def _session_user(key: str) -> Any:
    return _verified_user(_stored_session(key))


def _stored_session(key: str) -> Any:
    """Read-only, since `get_user` ends a session that it cannot verify, and gives a new key after a key rotation."""
    return read_only(import_module(settings.SESSION_ENGINE).SessionStore(key)) if key else None


def _verified_user(session: Any) -> Any:
    if session is None:
        return AnonymousUser()
    request = HttpRequest()
    request.session = session
    return get_user(request)


def _stored_user(user: Any) -> Any:
    """Reads a middleware's user from the database, if it is a row."""
    if getattr(user, "pk", None) is None or not hasattr(user, "_meta"):
        return user
    return user._meta.default_manager.filter(pk=user.pk).first() or AnonymousUser()


def _logged_out(*, request: Any, **_: object) -> None:
    key = session_key(getattr(request, "session", None))
    for (owner, _user, _loop), session in list(_sessions.items()):
        if owner == key:
            session.log_out()


user_logged_out.connect(_logged_out, dispatch_uid="dref_django.live")
