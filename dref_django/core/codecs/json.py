"""The JSON codec: for values that other programs read with nothing but a JSON parser."""

import json
import math
from typing import Any, Final, NoReturn

from .errors import Refused
from .exact import Gate


class JsonCodec:
    """Stores values as JSON. `encode` raises `InvalidValue` for any part that JSON would alter, with its path."""

    name = "json"

    def encode(self, value: object) -> bytes:
        _GATE.check(value)
        try:
            text = _ENCODER.encode(value)
        except (ValueError, OverflowError) as error:
            _GATE.check(value, closely=True)
            raise Refused(f"JSON cannot store this {type(value).__qualname__}") from error
        if "\\ud" in text:  # perhaps half of a surrogate pair
            _GATE.check(value, closely=True)
        return text.encode("ascii")

    def decode(self, data: bytes) -> object:
        try:
            value: object = _DECODER.decode(data.decode("utf-8"))
        except (ValueError, RecursionError) as error:
            raise Refused(f"the stored {len(data)} bytes are not readable as JSON: {error}") from error
        return value


def _no_constant(text: str) -> NoReturn:
    raise ValueError(f"{text} is not JSON")


_ENCODER: Final = json.JSONEncoder(ensure_ascii=True, allow_nan=False, check_circular=False, separators=(",", ":"))
_DECODER: Final = json.JSONDecoder(parse_constant=_no_constant)


def _objection(value: Any) -> str | None:
    kind = type(value)
    if kind is float and not math.isfinite(value):
        return f"JSON has no {value}"
    if kind is str:
        try:
            value.encode()
        except UnicodeEncodeError:
            return "cannot store text with lone surrogates"
    if kind is int:
        try:
            str(value)
        except ValueError:
            return f"cannot store an int of {value.bit_length()} bits as JSON"
    return None


_GATE: Final = Gate(
    frozenset({str, int, float, bool, type(None)}),
    frozenset({dict, list}),
    any_keys=False,
    objection=_objection,
)
