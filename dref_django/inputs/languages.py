"""Sets the language of messages in the shell and the admin, while numbers and dates keep the user's formats."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from django.utils import translation

_of_formats: Final[ContextVar[str | None]] = ContextVar("dref_language_of_formats", default=None)


def language_of_formats() -> str | None:
    """Returns the language of the user's number and date formats, even while messages use another language."""
    return _of_formats.get() or translation.get_language()


@contextmanager
def messages_in(language: str | None) -> Iterator[None]:
    """Activates a language in a `with` block, while our form inputs keep the user's number and date formats.

    Django's own formats do change. To keep a German "1,5" there too, activate `language_of_formats()`.
    """
    with _of_formats.set(language_of_formats()), translation.override(language):
        yield
