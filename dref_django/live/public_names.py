"""Names a user to other visitors, without a login that may be an e-mail address or a phone number."""

import re
from typing import Any, Final

from django.utils.crypto import salted_hmac

_CONTACT: Final = re.compile(r"@|(\d[\W_]*){6}")
"""Finds an address, or six digits with only separators between them. A year in a username has fewer."""


def name_of(user: Any) -> str:
    """Returns a plain username, or else the user's short name, or else ""."""
    login = str(user.get_username() or "")
    if getattr(user, "USERNAME_FIELD", "username") == "username" and not _CONTACT.search(login):
        return login
    short = str(user.get_short_name() or "") if hasattr(user, "get_short_name") else ""
    return "" if short == login or _CONTACT.search(short) else short


def key_of(user: Any) -> str:
    """Returns the user's primary key as a string, or a digest if that is a login which must not be shown."""
    key = str(user.pk)
    if key == str(user.get_username()) and key != name_of(user):
        return salted_hmac(__name__, key, algorithm="sha256").hexdigest()[:32]
    return key
