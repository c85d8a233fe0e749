"""Reads and checks the setting `DREF_LIMITS`."""

import re
from collections.abc import Callable, Iterable, Mapping
from functools import cache
from hashlib import blake2b
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Any, Final, Literal, NamedTuple, get_args

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from django.utils.encoding import force_bytes

from dref_django.backends.settings import imported
from dref_django.core.parsing import as_list, as_number, bare

WhenUnavailable = Literal["refuse", "allow", "raise"]

CHOICES: Final[tuple[WhenUnavailable, ...]] = get_args(WhenUnavailable)
UNIX: Final = "unix"
"""The word in `TRUSTED_PROXIES` for a proxy that connects over a Unix socket, and so has no IP address."""

_DEFAULTS: Final[dict[str, Any]] = {
    "TRUSTED_PROXIES": None,
    "PROXY_HEADER": "X-Forwarded-For",
    "IPV6_PREFIX": 64,
    "UNAVAILABLE": "refuse",
    "RESPONSE": None,
    "SECRET": None,
}


class Proxies(NamedTuple):
    """The proxies that are trusted to report the address of their client."""

    networks: tuple[IPv4Network | IPv6Network, ...] = ()
    unix: bool = False
    nearest: int = 0
    """The number of nearest proxies that are trusted, whatever their addresses."""


class LimitSettings(NamedTuple):
    proxies: Proxies | None
    header: str
    """The name of the proxy header, as a key of `request.META`."""
    ipv6_prefix: int
    unavailable: WhenUnavailable
    response: Callable[..., Any] | None
    secret: bytes
    """The secret with which the keys of rate limits are hashed into the names of their entries."""


@cache
def configured() -> LimitSettings:
    """Returns the parsed `DREF_LIMITS`. Raises ImproperlyConfigured with a message that explains the fix."""
    given = getattr(settings, "DREF_LIMITS", {})
    if not isinstance(given, Mapping):
        raise ImproperlyConfigured(f"DREF_LIMITS must be a dict, it is a {type(given).__name__}.")
    if unknown := sorted(map(str, set(given) - set(_DEFAULTS))):
        raise ImproperlyConfigured(
            f"DREF_LIMITS has unknown keys {', '.join(map(repr, unknown))}; valid keys are {', '.join(_DEFAULTS)}."
        )
    entry = {**_DEFAULTS, **given}
    return LimitSettings(
        _proxies(entry["TRUSTED_PROXIES"]),
        _header(entry["PROXY_HEADER"]),
        _prefix(entry["IPV6_PREFIX"]),
        _choice(entry["UNAVAILABLE"]),
        _response(entry["RESPONSE"]),
        blake2b(force_bytes(entry["SECRET"] or settings.SECRET_KEY), digest_size=32, person=b"dref.limit").digest(),
    )


def _wrong(key: str, expected: str, value: object) -> ImproperlyConfigured:
    return ImproperlyConfigured(f"DREF_LIMITS[{key!r}] must be {expected}; it has {value!r}.")


def _proxies(value: Any) -> Proxies | None:
    if value is None:
        return None
    if type(number := as_number(value)) is int and number >= 0:
        return Proxies(nearest=number)
    expected = 'the number of proxies, or a list such as ["127.0.0.1", "10.0.0.0/8", "unix"]'
    if not isinstance(listed := as_list(value), Iterable):
        raise _wrong("TRUSTED_PROXIES", expected, value)
    words, networks = [bare(str(each)).lower() for each in listed], []
    for word in words:
        try:
            networks += [] if word == UNIX else [ip_network(word, strict=False)]
        except ValueError:
            raise _wrong("TRUSTED_PROXIES", expected, word) from None
    if any(network.prefixlen == 0 for network in networks):
        raise _wrong(
            "TRUSTED_PROXIES",
            "the number of proxies rather than all addresses, which would let clients forge their address",
            value,
        )
    return Proxies(tuple(networks), UNIX in words)


def _header(value: Any) -> str:
    if not isinstance(value, str) or not re.fullmatch(r"[\w-]+", bare(value), re.ASCII):
        raise _wrong("PROXY_HEADER", 'the name of a header, such as "X-Real-IP"', value)
    return "HTTP_" + bare(value).upper().replace("-", "_").removeprefix("HTTP_")


def _prefix(value: Any) -> int:
    if type(bits := as_number(value)) is not int or not 1 <= bits <= 128:
        raise _wrong("IPV6_PREFIX", "a number of bits, such as 48, 56 or 64", value)
    return bits


def _choice(value: Any) -> WhenUnavailable:
    for choice in CHOICES:
        if choice == bare(str(value)).lower():
            return choice
    raise _wrong("UNAVAILABLE", '"refuse", "allow" or "raise"', value)


def _response(value: Any) -> Callable[..., Any] | None:
    function: Callable[..., Any] | None = imported("DREF_LIMITS['RESPONSE']", value)
    if function is None or callable(function):
        return function
    raise _wrong("RESPONSE", "the dotted path of a function (request, verdict)", value)


def _settings_changed(*, setting: str, **_: object) -> None:
    if setting in ("DREF_LIMITS", "SECRET_KEY"):
        configured.cache_clear()


setting_changed.connect(_settings_changed, dispatch_uid="dref_django.limits")
