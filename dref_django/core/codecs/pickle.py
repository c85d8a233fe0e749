"""The pickle codec, used only by a project that asks for it by name."""

import pickle
from typing import Final

from dref_django.core.errors.time_limits import raise_if_time_limit

from .errors import Refused, a_kind
from .scalars import TEXT

PROTOCOL: Final = 5
"""The pickle protocol. It is fixed, so that processes on different Python versions write the same bytes."""


class PickleCodec:
    """Stores any picklable value. Anyone who can write to the backend can run code in every process that reads."""

    name = "pickle"
    natives: Final[frozenset[type]] = frozenset(TEXT)
    any_keys: Final = True

    def encode(self, value: object) -> bytes:
        try:
            return pickle.dumps(value, protocol=PROTOCOL)
        except Exception as error:  # user classes may raise anything from their hooks
            raise_if_time_limit(error)
            raise Refused(f"cannot pickle {a_kind(value)}: {error}") from error

    def decode(self, data: bytes) -> object:
        try:
            value: object = pickle.loads(data)  # noqa: S301 -- the project asked for pickle by name
        except Exception as error:
            raise_if_time_limit(error)
            raise Refused(f"the stored {len(data)} bytes cannot be unpickled: {error}") from error
        return value
