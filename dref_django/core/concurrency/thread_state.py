"""Keeps a project's function from inheriting what an unrelated one has activated on the same thread of ours."""

from django.db import reset_queries
from django.urls import set_urlconf
from django.utils import timezone, translation

from dref_django.core import neighbours


def reset_thread() -> None:
    """Resets this thread's language, time zone, URLconf, query log and other packages' state. Only for our threads.

    A new thread for each function would also reset these, but would connect to each database again.
    """
    neighbours.ask("reset_thread")  # first, because the project's receivers may activate a language
    translation.deactivate()
    timezone.deactivate()
    set_urlconf(None)
    reset_queries()
