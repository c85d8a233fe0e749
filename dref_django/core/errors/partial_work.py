"""Words the error of an operation that makes several changes, and fails after the first."""

from collections.abc import Iterator
from contextlib import contextmanager

from dref_django.exceptions import OutcomeUnknown, Unavailable

from .caught_errors import raise_if_fatal


@contextmanager
def after_first_change(done: str, name: str = "") -> Iterator[None]:
    """Wraps the later steps of an operation. If the backend fails in them, raises `OutcomeUnknown` and says `done`."""
    try:
        yield
    except (Unavailable, OutcomeUnknown) as error:
        raise_if_fatal(error)  # in `join_transaction()`, the first change is rolled back too
        raise OutcomeUnknown(f"{done} Cause: {cause_of(error)}", name=name) from error


def cause_of(error: BaseException) -> str:
    """Returns an error's message without "Nothing was changed", which is true only of the request that failed."""
    return str(error).replace(" Nothing was changed.", "")


def with_message[E: Exception](error: E, message: str) -> E:
    """Returns a copy of `error` with another message. The original stays as it is, because other callers may get it."""
    own = type(error).__new__(type(error))  # not `copy.copy`: a backend's subclass may need other arguments
    vars(own).update(vars(error))
    own.args = (message,)
    return own
