"""Ends each POST to the admin's pages with one message, which is true also after a backend's error."""

import hashlib
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final, cast

from django.contrib import messages
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.translation import gettext as _

from dref_django.core.addresses import full_path
from dref_django.core.errors.partial_work import cause_of
from dref_django.exceptions import OutcomeUnknown, Unavailable

from . import audit, rights

_MARK: Final = "dref-"
_OUTAGE: Final = "-outage"
"""Ends the mark of a message if its action has waited for the backend in vain."""


class Action:
    """What one POST does. `name` is the thing that it changes, as the user knows it; `back` is where it redirects."""

    def __init__(self, request: HttpRequest) -> None:
        self.name = ""
        self.back = full_path(request)
        self.so_far: list[str] = []
        """The sentences that report the finished steps of an action that has several."""
        self.notes: list[str] = []
        """The sentences about side effects, which end the message."""
        self.form_again: Callable[[], HttpResponse] | None = None
        """Renders the posted form without calling the backend, so that a failure does not lose what was typed."""
        self._request = request
        self._is_outage = False
        self._started = 0
        self._finished = 0

    @contextmanager
    def recorded(self, what: str, message: str, **options: Any) -> Iterator[None]:
        """Wraps a `with` block that makes one change, and writes it to the admin's log. See `audit.recorded`."""
        self._started += 1
        with audit.recorded(self._request, what, message, **options):
            yield
        self._finished += 1

    def done(self, text: str) -> HttpResponse:
        """Reports a change."""
        if not any(each.startswith(text) for each in self._unread()):
            self._say(messages.SUCCESS, text)
        return HttpResponseRedirect(self.back)

    def not_done(self, text: str, level: int = messages.WARNING) -> HttpResponse:
        """Reports why nothing was changed. After a double click, the message of the first click is the only one."""
        if not self._unread():
            self._say(level, text)
        return HttpResponseRedirect(self.back)

    def failed(self, error: Exception) -> HttpResponse:
        """Reports an error that the view has raised, and says whether anything was changed before it."""
        audit.logger.error("dref: the admin's action at %s failed: %s", self._request.path, error)
        self._is_outage = isinstance(error, Unavailable | OutcomeUnknown)
        if rights.may_see_refs(self._request):  # errors name hosts and stored names
            self.notes.insert(0, readable(error))
        if isinstance(error, OutcomeUnknown) and self._finished:
            text = _("Your other changes may or may not have been saved.")
        elif isinstance(error, OutcomeUnknown):
            text = _("Your change may or may not have been saved. Check before you repeat it.")
        elif not self._finished:
            text = _("Nothing was changed. Try again, or contact the site's administrator.")
        elif self._finished < self._started:
            text = _("Your other changes were not saved.")
        else:  # only a read after the change has failed
            return self.done(" ".join(self.so_far) or self.named(_("Your change was saved.")))
        self._say(messages.ERROR, self.named(" ".join([*self.so_far, text])))
        if self.form_again is not None:
            return self.form_again()
        return HttpResponseRedirect(self.back)

    def named(self, text: str) -> str:
        """Puts the name of what the action changes before a message."""
        if not self.name:
            return text
        return _("“%(name)s”: %(message)s") % {"name": self.name, "message": text}

    def _say(self, level: int, text: str) -> None:
        tag = self._tag()
        if self._is_outage:
            tag += _OUTAGE
        messages.add_message(self._request, level, " ".join([text, *self.notes]), extra_tags=tag)

    def _unread(self) -> list[str]:
        """Returns the messages of success that the same form has left, and that no page has shown yet."""
        tags = (self._tag(), self._tag() + _OUTAGE)
        stored = _stored_messages(self._request)
        return [each.message for each in stored if each.level == messages.SUCCESS and each.extra_tags in tags]

    def _tag(self) -> str:
        """Returns a mark that is the same for two submissions of one form with the same input."""
        sent = f"{self._request.get_full_path()} {self._request.POST.urlencode()}"
        return _MARK + hashlib.sha256(sent.encode()).hexdigest()[:8]


def follows_outage(request: HttpRequest) -> bool:
    """Whether this request is the redirect after an action that has just waited for the backend in vain."""
    if request.method != "GET":
        return False
    tags = [str(message.extra_tags) for message in _stored_messages(request)]
    return any(tag.startswith(_MARK) and tag.endswith(_OUTAGE) for tag in tags)


def remove_marks(request: HttpRequest) -> None:
    """Removes our marks from the messages that a page is about to show. Themes expect only the level in the tags."""
    for message in _stored_messages(request):
        if str(message.extra_tags).startswith(_MARK):
            message.extra_tags = ""


def _stored_messages(request: HttpRequest) -> list[Any]:
    """Returns the messages that no page has shown yet, and leaves them for the next one."""
    storage = cast("Any", messages.get_messages(request))
    if not storage:
        return []
    found = list(storage)
    storage.used = False
    return found


def readable(error: Exception) -> str:
    """Returns an error's cause, without the stored names of our own records."""
    cause = re.sub(r"^'dref\..*?: the ", "The ", cause_of(error))
    return cause.replace(r"\x1f", "/")
