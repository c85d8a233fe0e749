"""The rule for a value that cannot be read: a page shows it as nothing and is not cached. Everything else raises.

A page is a template that was given the request that is being served. Any other text may be a mail, or be stored.

A value that was deleted with its row is *gone*. A healthy site meets that whenever a list is older than a deletion, so
a page also leaves out each condition and loop on such a value.
"""

from typing import Any, NoReturn, Self

lazy from django.template import Context

lazy from dref_django.core.hooks.personal_pages import mark_incomplete
lazy from dref_django.exceptions import DRefError

lazy from .shared_html import is_in_cached_fragment


class Unknown(str):
    """Stands for a value that cannot be read. It prints as nothing, and raises `error` for any question about it."""

    __slots__ = ("error", "is_boolean")
    error: DRefError
    is_boolean: bool

    def __new__(cls, error: DRefError, is_boolean: bool = False) -> Self:
        unknown = super().__new__(cls)
        unknown.error = error
        unknown.is_boolean = is_boolean
        return unknown

    def _raise(self, *_: object) -> NoReturn:
        raise self.error

    __bool__ = __iter__ = __contains__ = __hash__ = _raise
    __eq__ = __ne__ = __lt__ = __le__ = __gt__ = __ge__ = _raise

    def __len__(self) -> int:
        """Raises, unless the value is gone: `{% for %}` then makes no pass."""
        if not is_gone(self.error):
            raise self.error
        return 0

    def __getnewargs__(self) -> tuple[Any]:
        return (self.error,)

    def __getitem__(self, part: Any) -> Unknown:
        """Returns another `Unknown`, because each part of an unknown value is unknown too."""
        return Unknown(self.error)


def is_gone(error: Exception) -> bool:
    """Whether the error says that a value was deleted with its row."""
    return getattr(error, "is_gone", False)


def leave_out(error: DRefError, context: Context | None) -> None:
    """Lets the current response go without a value, and keeps it out of caches. Raises `error` if it is not a page.

    `context` is that of the template. A caller that has none, such as Jinja, may leave a value out during any request.
    """
    if is_gone(error) and _has_request(context):  # it will not come back, so caches may keep the gap
        return
    is_page = context is None or is_error_page(context) or _has_request(context)
    if not is_page or is_in_cached_fragment():
        raise error
    if not mark_incomplete() and not is_error_page(context):
        raise error


def is_error_page(context: Context | None) -> bool:
    """Whether the template is "500.html". It gets no request, and if it raises, Django has no response left."""
    return getattr(context, "template_name", None) == "500.html"


def _has_request(context: Any) -> bool:
    request = getattr(context, "request", None)
    if request is None and hasattr(context, "get"):  # a `Variable` can be resolved against any object
        request = context.get("request")
    return hasattr(request, "META")
