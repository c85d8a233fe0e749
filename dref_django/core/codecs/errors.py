"""The errors of codecs: what cannot be stored or read, and its path inside the value."""

from dref_django.exceptions import InvalidValue

MAX_DEPTH = 100
"""How deep containers may be nested. A value that contains itself is refused by this bound as well.

Decoding a nested tuple or set takes three Python frames per level. This depth stays well below the recursion limit, so
a caller with a deep stack can still read what another caller has stored."""
TOO_DEEP = f"nested deeper than {MAX_DEPTH} levels (or it contains itself)"

_SHOWN = (str, int, float, bool, type(None), bytes)
_SHOWN_LENGTH = 60


class Refused(InvalidValue):
    """An `InvalidValue` whose `path` names the invalid part, as in ".items[3].price". It is "" for the whole value."""

    def __init__(self, reason: str, path: str = "") -> None:
        super().__init__(f"{path or 'the value'}: {reason}")
        self.reason = reason
        self.path = path

    def under(self, step: str) -> Refused:
        """Returns a copy of this error whose `path` begins with `step`, a field or index such as ".items" or "[3]"."""
        return Refused(self.reason, step + self.path)


def key_step(key: object) -> str:
    """Returns the part of an error's path for a dict key: ".price", or "['unit price']" if it is not an identifier."""
    return f".{key}" if isinstance(key, str) and key.isidentifier() else f"[{short(key)}]"


def describe(value: object) -> str:
    """Returns a short description of a value for an error message, such as "str 'abc'" or "a Price"."""
    if value is None:
        return "None"
    if type(value) in _SHOWN:
        return f"{type(value).__name__} {short(value)}"
    return a_kind(value)


def a_kind(value: object) -> str:
    name = type(value).__qualname__
    return f"{'an' if name[:1].lower() in 'aeiou' else 'a'} {name}"


def short(value: object) -> str:
    if type(value) not in _SHOWN:
        return type(value).__qualname__
    if type(value) is int and value.bit_length() > 256:
        return f"of {value.bit_length()} bits"
    text = repr(value)
    return text if len(text) <= _SHOWN_LENGTH else text[: _SHOWN_LENGTH - 3] + "..."
