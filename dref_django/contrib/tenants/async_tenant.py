"""Finds the tenant for which async code works under django-tenants.

The tenant is on the database connection of the thread that runs the code's queries. An event loop has other
connections, so that one is recorded beforehand: when a request starts, and for tests when the models are loaded.

On a reused HTTP connection, a server can give a request the context of an earlier one. The request then starts on the
earlier one's thread, and moves to a new thread when that one ends. The old connection keeps the earlier tenant.
"""

import asyncio
import threading
from concurrent.futures import Executor, wait
from contextlib import suppress
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

from asgiref.sync import AsyncToSync, SyncToAsync
from django.core.signals import request_started
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.backends.signals import connection_created

from dref_django.backends import scopes
from dref_django.backends.flows import is_in_loop
from dref_django.backends.settings import is_test_run
from dref_django.core.hooks import current_request, first_request

THREAD_TIMEOUT: Final = 0.2
"""Seconds for which the event loop waits for a request's new thread to record its connection; once per thread."""

_at_start: Final[dict[object, Any]] = {}
"""The connection of the thread that loaded the models. In a test run, that thread runs the tests."""

_of_threads: Final[WeakKeyDictionary[threading.Thread, Any]] = WeakKeyDictionary()
"""The connection of each thread to which a request may have moved. None until a thread that was asked has answered."""


class Found(NamedTuple):
    tenant: Any = None
    is_certain: bool = False
    """False if the tenant may be that of other code, which has entered `schema_context()` for a moment."""


def install() -> None:
    _at_start[threading.current_thread()] = connections[scopes.current.database or DEFAULT_DB_ALIAS]
    first_request.install()  # its receiver must run first
    request_started.connect(_record_connection)
    connection_created.connect(_at_connect)


def _record_connection(**_: object) -> None:
    request = current_request.served()
    if request is not None:
        request.thread = threading.current_thread()
        request.loop = getattr(SyncToAsync.threadlocal, "main_event_loop", None)
        request.connection = connections[scopes.current.database or DEFAULT_DB_ALIAS]


def _at_connect(**_: object) -> None:
    request = current_request.served()
    if request is not None and request.has_inherited_context:
        _record_thread()


def _record_thread() -> None:
    _of_threads[threading.current_thread()] = connections[scopes.current.database or DEFAULT_DB_ALIAS]


def find(alias: str) -> Found:
    """Returns the tenant of the calling task's live page, request or test, for the database `alias`."""
    if alias != scopes.current.database or not is_in_loop():
        return Found()
    caller = _thread_in_async_to_sync()
    if caller is None and scopes.of_page.get() is not None:
        return Found(scopes.of_page.get(), is_certain=True)
    request = current_request.served()
    if request is not None:
        return _of_request(request, caller)
    if caller in _at_start and is_test_run():
        return Found(getattr(_at_start[caller], "tenant", None), is_certain=True)
    return Found()


def _of_request(request: current_request.CurrentRequest, caller: object) -> Found:
    """Returns the tenant in which the request's queries run. `caller` is the result of `_thread_in_async_to_sync()`."""
    thread = _thread_of(request)
    connection = request.connection
    if thread is not request.thread:
        connection = _connection_of(thread, caller)
    if connection is None:
        return Found(getattr(request.connection, "tenant", None))  # it may be that of the earlier request

    tenant = getattr(connection, "tenant", None)
    # Another thread that has inherited the request's context may be working for another tenant.
    is_of_request = caller in (None, thread) and _is_on_loop_of(request, thread)
    return Found(tenant, is_certain=is_of_request and _is_from_middleware(tenant))


def _thread_of(request: current_request.CurrentRequest) -> threading.Thread | None:
    """Returns the thread that now runs the request's sync code, or None if that is unknown."""
    has_ended = request.connection is None
    if not request.has_inherited_context or has_ended:
        return request.thread
    executor = _executor_of_request()
    if executor is None:  # the earlier request has ended, and no sync code has run since
        return request.thread
    return next(iter(getattr(executor, "_threads", ())), None)


def _connection_of(thread: threading.Thread | None, caller: object) -> Any:
    """Returns the connection of the thread to which the request has moved, or None if that is unknown."""
    if thread is None:
        return None
    # The thread has made no query if the middleware caches its tenants. Only the thread can look up its connection.
    if thread not in _of_threads and caller in (None, thread) and thread is not threading.current_thread():
        _of_threads.setdefault(thread, None)
        executor: Any = _executor_of_caller() or _executor_of_request()
        with suppress(RuntimeError):  # the executor has ended
            wait([executor.submit(_record_thread)], timeout=THREAD_TIMEOUT)
    return _of_threads.get(thread)


def _executor_of_request() -> Executor | None:
    context = SyncToAsync.thread_sensitive_context.get()
    return SyncToAsync.context_to_thread_executor.get(context)


def _executor_of_caller() -> Executor | None:
    """Returns the executor of the `async_to_sync()` that waits for the calling task, or None."""
    return getattr(AsyncToSync.executors, "current", None)


def _thread_in_async_to_sync() -> object:
    """Returns the thread that waits for the calling task in `async_to_sync()`, and so runs its queries; or None.

    If asgiref lacks the private name, it returns an object that equals no thread, so that the tenant is unknown.
    """
    executor = _executor_of_caller()
    return getattr(executor, "_work_thread", executor)


def _is_on_loop_of(request: current_request.CurrentRequest, thread: threading.Thread | None) -> bool:
    """Whether the running loop is the server's, one of `async_to_sync()`, or one on the request's own `thread`."""
    loop = asyncio.get_running_loop()
    is_on_own_thread = threading.current_thread() is thread
    return loop is request.loop or loop in AsyncToSync.loop_thread_executors or is_on_own_thread


def _is_from_middleware(tenant: Any) -> bool:
    """Whether django-tenants' middleware has chosen this tenant, which it shows by setting `domain_url`."""
    # A column or property of that name proves nothing, because every tenant has it.
    is_declared = getattr(tenant.__class__, "domain_url", None) is not None
    return not is_declared and bool(getattr(tenant, "domain_url", None))
