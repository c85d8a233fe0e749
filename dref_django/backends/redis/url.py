"""Reads a Redis URL through redis-py, and reports the parts that it would misread or that the backend ignores.

No message here shows a part of the URL that may be a password.
"""

import logging
import re
from collections.abc import Callable
from typing import Any, Final
from urllib.parse import SplitResult, parse_qsl, urlsplit

from redis.connection import parse_url

from dref_django.backends.settings import URL_KEYS
from dref_django.backends.urls import REDIS_OPTIONS, with_parameters
from dref_django.core.parsing import bare

logger = logging.getLogger("dref_django")

PARSE_URL: Final[Any] = parse_url  # without types
ADVICE: Final = (
    "Write redis://host:6379/1, rediss://... or unix:///path?db=1, and percent-encode special characters in the "
    "password."
)


class InvalidUrl(Exception):
    """A Redis URL is invalid. The message says what to change."""


def parse(url: str, is_used: Callable[[str], bool]) -> dict[str, Any]:
    """Returns the URL's connection arguments, with redis-py's names. Raises `InvalidUrl`.

    `is_used` selects the query parameters to read. The others may have any value. A yes or no stays a string.
    """
    url = re.sub("^valkey", "redis", bare(url))
    if not _is_valid(url, lambda name: False) or _has_cut_password(urlsplit(url), is_used):
        raise InvalidUrl(ADVICE)
    for name, _ in parse_qsl(urlsplit(url).query):
        if is_used(name) and not _is_valid(url, name.__eq__):
            raise InvalidUrl(f"Correct the value of its parameter {name!r}.")
    arguments = dict(PARSE_URL(with_parameters(url, is_used)))
    for name, text in parse_qsl(urlsplit(url).query):
        if isinstance(arguments.get(name), bool):  # redis-py reads any unknown word as true, even "off"
            arguments[name] = text
    return arguments


def _is_valid(url: str, is_used: Callable[[str], bool]) -> bool:
    try:
        PARSE_URL(with_parameters(url, is_used))
    except ValueError, AttributeError, TypeError:  # not shown: the error may contain the password
        return False
    return True


def _has_cut_password(url: SplitResult, is_used: Callable[[str], bool]) -> bool:
    """Whether an unencoded "/", "?" or "#" has cut the password, so that a part of it would be treated as the host.

    The "@" that ends the password then comes later in the URL. It is allowed in a socket's name, in the value of a
    parameter that we know or that is spelled like those of redis-py, and after a database number.
    """
    if not url.netloc:
        return False
    if url.scheme == "unix":
        is_in_path = "@/" in url.path
    else:
        is_in_path = "@" in url.path
    has_whole_address = re.fullmatch("/[0-9]+/? *", url.path) or (url.scheme == "unix" and url.netloc.endswith("@"))
    if is_in_path or ("@" in url.fragment and not has_whole_address):
        return True
    for parameter in url.query.split("&"):
        name, _, value = parameter.partition("=")
        is_known = is_used(name) or name.upper() in (*URL_KEYS, *REDIS_OPTIONS)
        is_expected = has_whole_address or is_known or re.fullmatch("[a-z]+(_[a-z]+)+", name)
        if "@" in name or ("@" in value and not is_expected):
            return True
    return False


def warn_of_ignored_parts(url: str, is_used: Callable[[str], bool], setting: str, *, uses_tls: bool) -> None:
    """Logs a warning for each part of a valid URL that has no effect. `setting` names the backend's setting."""
    parts = urlsplit(bare(url))
    query = dict(parse_qsl(parts.query, keep_blank_values=True))
    if parts.scheme != "unix" and "db" not in query and not re.fullmatch("/?[0-9]*/?", parts.path):
        logger.warning("dref: %s: the path of the Redis URL is not a database number, as in redis://host/1.", setting)
    for name in query:
        lacks_tls = name.startswith("ssl_") and not uses_tls
        is_repeated = (name == "host" and parts.hostname) or (name == "port" and parts.port)
        if is_used(name) and not lacks_tls and not is_repeated:
            continue
        label = repr(name)
        advice = "Other clients that use this URL may still need it."
        if lacks_tls:
            advice = "The connection is not encrypted. For TLS, begin the URL with rediss://."
        elif name.upper() in URL_KEYS:
            advice = f"It only works as {setting}[{name.upper()!r}]."
        elif name.upper() in REDIS_OPTIONS:
            advice = f"It only works as {setting}['OPTIONS'][{name.upper()!r}]."
        elif "@" in parts.query or any("password" in each.lower() for each in query):
            label = "(not shown, as it may be a part of a password)"
        if name.upper() in ("KEY_PREFIX", "CODEC"):
            advice += " Values that are already stored can't be read after you set that."
        logger.warning("dref: %s: the Redis URL's parameter %s is ignored. %s", setting, label, advice)
