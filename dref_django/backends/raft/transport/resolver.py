"""Parses addresses and looks up host names. Nothing is cached, because nodes move.

Each lookup runs on its own thread. Not asyncio's executor: an exiting process waits for the executor's threads, however
long the name server takes.
"""

import asyncio
import ipaddress
import socket
from typing import Final

from dref_django.core.concurrency.cooperative import Semaphore
from dref_django.core.concurrency.futures import Future
from dref_django.core.concurrency.threads import start_thread
from dref_django.core.process import fork_delays

MAX_LOOKUPS: Final = 16
"""Maximum concurrent lookups; further ones fail at once."""

_lookups = Semaphore(MAX_LOOKUPS)


def split_address(address: str, default_port: int | None = None) -> tuple[str, int]:
    """Splits "host:port" or "[2001:db8::1]:port". The port may be missing if there is a default. Raises ValueError."""
    bare, bracket, rest = address[1:].partition("]") if address.startswith("[") else (address, "", "")
    if bracket:
        host, colon, port = bare, rest[:1], rest[1:]
    elif bare.count(":") > 1:
        raise ValueError("write an IPv6 address in brackets, [::1]:8082")
    else:
        host, colon, port = bare.partition(":")
    if not colon and default_port is not None:
        port = str(default_port)
    if not host or any(character.isspace() for character in host) or colon not in ("", ":"):
        raise ValueError("it must be host or host:port")
    if not port.isdecimal() or not 0 < int(port) < 65536:
        raise ValueError("the port must be from 1 to 65535")
    return host, int(port)


def join_address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


async def resolve(host: str) -> list[str]:
    """Returns all IP addresses of a host, sorted and without duplicates. Raises OSError."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        with fork_delays.connecting(host):
            return await _look_up(host)
    return [host]


async def _look_up(host: str) -> list[str]:
    found: Future[list[str]] = Future()
    found.set_running_or_notify_cancel()  # else the waiter could cancel it while the thread sets its result

    def look_up() -> None:
        try:
            try:
                infos = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
            finally:
                _lookups.release()  # before the waiter wakes up and starts its next lookup
        except OSError as error:
            found.set_exception(error)
        except UnicodeError as error:
            found.set_exception(OSError(f"{host!r} is not a valid host name: {error}"))
        else:
            found.set_result(sorted({str(info[4][0]) for info in infos}))

    if not _lookups.acquire(blocking=False):
        raise OSError(f"{host!r} cannot be looked up: {MAX_LOOKUPS} lookups are under way, the name server is slow")
    if start_thread(look_up, "dref-raft-dns") is None:
        _lookups.release()
        raise OSError(f"{host!r} cannot be looked up: no thread could be started")
    return await asyncio.wrap_future(found)
