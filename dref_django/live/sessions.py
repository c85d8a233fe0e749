"""Keeps the users of live pages up to date: each session is read again once per RECHECK, for all of its pages.

Logging out ends the rights of the session's pages at once in the process that served the logout.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from importlib import import_module
from typing import Any

from django.conf import settings
from django.contrib.auth import get_user
from django.contrib.auth.models import AnonymousUser
from django.contrib.auth.signals import user_logged_out
from django.http import HttpRequest

from .connection import Connection
from .database import in_thread

logger = logging.getLogger("dref_django")


class Session:
    """The pages of one session on one event loop, from `join` until `leave`."""

    def __init__(self, key: str, user: Any, recheck: float) -> None:
        self._key, self._user = key, user
        self._loop = asyncio.get_running_loop()
        self._pages: set[Connection] = set()
        self._task = self._loop.create_task(self._recheck(recheck))

    @classmethod
    def join(cls, page: Connection, key: str, user: Any, recheck: float) -> Session:
        """Adds the page to its session. A page without a `key` gets a session of its own, for `user`."""
        place = key, asyncio.get_running_loop()
        session = _sessions.get(place)
        if session is None:
            session = cls(key, user, recheck)
            if key:
                _sessions[place] = session
        session._pages.add(page)
        return session

    def leave(self, page: Connection) -> None:
        self._pages.discard(page)
        if self._pages:
            return
        self._task.cancel()
        if self._key:
            _sessions.pop((self._key, self._loop), None)

    def log_out(self) -> None:
        """Makes the session's pages anonymous. May be called from any thread."""
        with contextlib.suppress(RuntimeError):  # the loop is closed, and its pages with it
            self._loop.call_soon_threadsafe(self._change_user, AnonymousUser(), True)

    def _change_user(self, user: Any, is_logout: bool = False) -> None:
        for page in self._pages:
            page.spawn(page.change_user(user, is_logout=is_logout))

    async def _recheck(self, seconds: float) -> None:
        while True:
            await asyncio.sleep(seconds)
            try:
                user = await user_of(self._key, self._user)
            except Exception:
                logger.exception("dref: the user of a session cannot be read again; its live pages are disconnected")
                for page in self._pages:
                    page.drop("your permission cannot be checked now")
            else:
                self._change_user(user)


_sessions: dict[tuple[str, asyncio.AbstractEventLoop], Session] = {}
"""By session key and event loop."""


def session_key(session: Any) -> str:
    return getattr(session, "session_key", None) or ""


async def user_of(key: str, user: Any) -> Any:
    """Reads the user again from the session, or from the database if there is no session."""
    if not key and getattr(user, "pk", None) is None:
        return AnonymousUser() if user is None else user
    return await in_thread(_read_user, key, user)


def _read_user(key: str, user: Any) -> Any:
    if key:
        request = HttpRequest()
        request.session = import_module(settings.SESSION_ENGINE).SessionStore(key)
        return get_user(request)
    # The user was set by a middleware that does not use Django's sessions.
    return user._meta.default_manager.filter(pk=user.pk).first() or AnonymousUser()


def _logged_out(*, request: Any, **_: object) -> None:
    key = session_key(getattr(request, "session", None))
    for (owner, _loop), session in list(_sessions.items()):
        if owner == key:
            session.log_out()


user_logged_out.connect(_logged_out, dispatch_uid="dref_django.live")
