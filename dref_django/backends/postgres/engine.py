"""Connects the way Django does: through the alias's engine, with `connection_created`, anew for each connection.

So a token that an engine fetches, a password that has changed, and a receiver's `SET ROLE` apply to our connections,
too. Only the last step differs: where the engine calls `psycopg.connect`, it gets a connection with a deadline.
"""

import asyncio
import math
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import psycopg
from django import db
from psycopg.abc import AdaptContext
from psycopg.adapt import AdaptersMap
from psycopg.pq.abc import PGconn

from .address import Address
from .deadlines import Connection, connect
from .pooling_engines import POOL_PARAMS, adds_only_pool, separate_pool

NOT_LIBPQ: Final = ("context", "cursor_factory", "prepare_threshold", "autocommit", "row_factory", *POOL_PARAMS)
"""Parameters that an engine passes to psycopg's connection or to its pool, not to libpq."""

_thread = threading.local()
"""Has the set of this thread's greenlets that are connecting. They share it if gevent patches after this import."""


def is_connecting() -> bool:
    """Whether this thread is inside Django's code or signal receivers that open a connection for dref_django."""
    return threading.get_ident() in getattr(_thread, "connecting", ())


class _ForDjango(Connection):
    """A connection with Django's adapters, as `psycopg.connect(context=...)` would give it."""

    def __init__(self, pgconn: PGconn, context: AdaptContext) -> None:
        super().__init__(pgconn)
        self._given_adapters = AdaptersMap(context.adapters)

    @property
    def adapters(self) -> AdaptersMap:
        return self._given_adapters

    @property
    def driver_connection(self) -> Connection:
        """The connection itself, for django-db-connection-pool, which expects SQLAlchemy's proxy."""
        return self


class _Driver:
    """Replaces psycopg as `DatabaseWrapper.Database`, so that Django connects with our parameters and deadline."""

    def __init__(self, overrides: Sequence[Mapping[str, Any]], timeout: float, deadline: float) -> None:
        self.overrides = overrides
        self.made: Connection | None = None
        self._timeout = timeout
        self._deadline = deadline

    def __getattr__(self, name: str) -> Any:
        return getattr(psycopg, name)

    def connect(self, conninfo: str = "", **params: Any) -> Connection:
        libpq = {name: value for name, value in params.items() if name not in NOT_LIBPQ and value is not None}
        libpq = {**_defaults(self._timeout), **psycopg.conninfo.conninfo_to_dict(conninfo), **libpq}
        pgconn = connect([libpq | dict(each) for each in self.overrides], self._deadline)
        self.made = made = _ForDjango(pgconn, params.get("context") or psycopg.adapters)
        made.deadline = self._deadline
        made.prepare_threshold = None
        made.cursor_factory = params.get("cursor_factory") or psycopg.Cursor
        return made


def _defaults(timeout: float) -> dict[str, Any]:
    return {
        "application_name": "dref_django",
        "keepalives": 1,
        "keepalives_idle": 15,
        "keepalives_interval": 5,
        "keepalives_count": 3,
        "tcp_user_timeout": math.ceil(timeout * 2000),
    }


def connect_as_django(address: Address, timeout: float, deadline: float, *, direct: bool) -> PGconn:
    """Connects through the alias's Django engine, and returns the libpq connection. `direct` applies LISTEN_DSN. Raises
    psycopg.Error, ImproperlyConfigured, or what the project's code raises."""
    wrapper: Any = address.new_wrapper()
    driver = _Driver(address.overrides() if direct else [{}], timeout, deadline)
    get_new_connection = wrapper.get_new_connection

    def new_connection(params: dict[str, Any]) -> Connection:
        with separate_pool(wrapper, params):
            if adds_only_pool(wrapper, params):
                return driver.connect(**params)
            return _new_connection(wrapper, get_new_connection, params, driver)

    hooks = {
        "Database": driver,
        "get_new_connection": new_connection,
        # Test runners replace this method to forbid the ORM's queries. Refs work in such tests.
        "ensure_connection": lambda: None,
    }
    vars(wrapper).update(hooks)
    try:
        _connect_in_place_of_alias(wrapper)
        pgconn: PGconn = wrapper.connection.pgconn
    except BaseException as error:
        if driver.made is not None and wrapper.connection is driver.made:
            driver.made.pgconn.finish()
        if isinstance(error, db.Error):  # Django has wrapped it
            raise psycopg.OperationalError(str(error)) from error
        raise
    finally:
        wrapper.connection = driver.made = None
        for name in hooks:  # an engine with a pool may keep this wrapper, and connect through it for the site
            delattr(wrapper, name)
    return pgconn


def _connect_in_place_of_alias(wrapper: Any) -> None:
    """Connects `wrapper` while it stands in for its alias in `django.db.connections`. Receivers of
    `connection_created`, such as that of django.contrib.postgres, expect it there."""
    loop, is_nested = asyncio._get_running_loop(), is_connecting()
    before: Any = None
    caller = threading.get_ident()
    connecting: set[int] = vars(_thread).setdefault("connecting", set())

    def restore() -> None:
        if asyncio._get_running_loop() is None:
            if before is not None:
                db.connections[wrapper.alias] = before
            elif _existing(wrapper.alias) is wrapper:
                del db.connections[wrapper.alias]
        asyncio._set_running_loop(loop)
        if not is_nested:
            connecting.discard(caller)

    try:
        try:
            asyncio._set_running_loop(None)  # Django refuses to block a loop, but the caller has chosen to
            before = _existing(wrapper.alias)
            db.connections[wrapper.alias] = wrapper
            connecting.add(caller)
            if is_nested:  # a receiver uses a ref: another signal would call it again, without end
                wrapper.connection = wrapper.get_new_connection(wrapper.get_connection_params())
                wrapper.set_autocommit(True)
                wrapper.init_connection_state()
            else:
                wrapper.connect()
        finally:
            restore()
    finally:
        restore()  # a task's time limit may have interrupted the first call


def _existing(alias: str) -> Any:
    return next((each for each in db.connections.all(initialized_only=True) if each.alias == alias), None)


def _new_connection(
    wrapper: Any, get_new_connection: Callable[[dict[str, Any]], Any], params: dict[str, Any], driver: _Driver
) -> Connection:
    """Opens a connection through Django's database engine. The engine gets LISTEN_DSN's host and user, because it may
    generate an authentication token for them."""
    given = params | {name: value for name, value in driver.overrides[0].items() if value is not None}
    try:
        connection = get_new_connection(given)
    finally:
        given.clear()
        given.update(params)  # an engine with a pool may keep them
    if driver.made is not None and connection is driver.made:
        return driver.made
    # The engine has a pool, or connects by itself. It gets its connection back, and we connect the same way.
    if driver.made is not None:
        driver.made.deadline = math.inf
    with suppress(AttributeError):  # it is not psycopg 3's
        params = params | connection.info.get_parameters() | {"password": connection.info.password or None}
    wrapper.connection = connection
    wrapper.close()
    return driver.connect(**params)
