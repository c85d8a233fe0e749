"""A project's tests."""

from django.test import TestCase

from dref_django.testing import IsolatedRefsMixin, ManualClock, isolate

from .refs import greeting, visits


@isolate()
class VisitsTests(TestCase):
    def test_counts(self) -> None:
        self.assertEqual(visits.increment(), 1)


class MoreTests(IsolatedRefsMixin, TestCase):
    @isolate(backend="settings")
    def test_expires(self) -> None:
        clock = ManualClock()
        with isolate(clock=clock):
            greeting.set("hello", ttl=300)
            clock.advance(301)


@isolate()
async def test_async() -> None:
    await visits.aincrement()
