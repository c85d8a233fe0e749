"""The demo's periodic jobs."""

from dref_django import schedule

from . import refs
from .settings import NAME


@schedule(every=2)
def count_up() -> None:
    refs.scheduled.update(lambda last: refs.Scheduled(last.count + 1, NAME))
