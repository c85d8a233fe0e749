"""A project's tests."""

from django.test import TestCase

from dref_django.testing import IsolatedRefsMixin, LivePage, ManualClock, alive_page, isolate, live_page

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


class PageTests(TestCase):
    def test_page(self) -> None:
        page: LivePage = live_page(self.client, "/")
        self.assertIn("0 visits", page.text)

    async def test_async_page(self) -> None:
        page = await alive_page(self.async_client, "/")
        await page.aassert_current(whole=True)
