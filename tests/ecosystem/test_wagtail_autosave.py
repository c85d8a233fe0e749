"""In Wagtail's own editor in Chromium, what was entered last is published, whatever the autosaves have stored."""

import json

import pytest
from django.conf import settings as project
from django.urls import reverse
from wagtail.models import Locale, Page

from dref_django.testing import isolate
from tests.browser.chrome import Chrome
from tests.ecosystem.magazine.models import Advert, Story

pytestmark = [pytest.mark.trial, pytest.mark.django_db(transaction=True)]

LISTEN = """
window.saves = [];
window.counts = {ready: 0, watching: 0};
document.addEventListener("w-unsaved:ready", () => counts.ready++);
document.addEventListener("w-unsaved:watch-edits", () => counts.watching++);
for (const kind of ["success", "error"]) {
    document.addEventListener(`w-autosave:${kind}`, (event) => saves.push([kind, event.detail.response]));
}
"""


class Editor:
    def __init__(self, page, address):
        self.page = page
        self.address = address

    def open(self, view, *args):
        self.page.open(self.address + reverse(view, args=args))
        # Wagtail may start twice on one form. Two seconds after each start, it takes the form as unchanged.
        self.page.wait_for("counts.ready > 0 && counts.watching >= counts.ready")

    def enter(self, name, text):
        """Replaces an input's text, and waits for the autosave."""
        self.page.evaluate(f"saves.length = 0; id_{name}.focus(); id_{name}.select()")
        self.page.type(text)
        self.page.evaluate(f"id_{name}.blur()")  # which fills in the slug
        self._wait_for_autosave()

    def toggle(self, name):
        self.page.evaluate(f"saves.length = 0; id_{name}.click()")
        self._wait_for_autosave()

    def _wait_for_autosave(self):
        self.page.wait_for("saves.length > 0")
        assert self.page.evaluate("saves[0][0]") == "success", json.dumps(self.page.evaluate("saves"))

    def publish(self):
        self.page.evaluate("window.isOld = true; document.querySelector('[name=action-publish]').click()")
        self.page.wait_for("!window.isOld && document.readyState === 'complete'")
        assert "published" in self.page.text(".messages")


@pytest.fixture(scope="module")
def chrome():
    with Chrome() as started:
        yield started


@pytest.fixture
def editor(chrome, settings, admin_client, request):
    settings.MIDDLEWARE = [each for each in settings.MIDDLEWARE if "debug_toolbar" not in each]
    settings.WAGTAIL_GRAVATAR_PROVIDER_URL = None
    settings.WAGTAIL_ENABLE_UPDATE_CHECK = False
    settings.WAGTAIL_EDITING_SESSION_PING_INTERVAL = 0
    address = request.getfixturevalue("live_server").url
    with isolate(), chrome.page() as page:
        cookie = admin_client.cookies[project.SESSION_COOKIE_NAME]
        page.call("Network.setCookie", name=cookie.key, value=cookie.value, url=address)
        page.call("Page.addScriptToEvaluateOnNewDocument", source=LISTEN)
        yield Editor(page, address)


@pytest.fixture
def home():
    """An earlier test may have removed the rows of Wagtail's migrations."""
    Locale.objects.get_or_create(language_code="en")
    root = Page.get_first_root_node() or Page.add_root(title="Root", slug="root")
    return root.add_child(instance=Page(title="Stories", slug="stories"))


def test_new_page(editor, home):
    editor.open("wagtailadmin_pages:add", "magazine", "story", home.pk)
    editor.enter("title", "New")
    for entry in ("1", "12", "0"):
        editor.enter("seats", entry)
    editor.toggle("featured")
    editor.toggle("featured")
    editor.publish()
    story = Story.objects.get()
    assert (story.seats.get(), story.featured.get()) == (0, False)


@pytest.mark.parametrize("is_live", [False, True])
def test_undone_edit_keeps_a_later_sale(editor, home, is_live):
    story = home.add_child(instance=Story(title="First", slug="first", seats=5, live=is_live))
    editor.open("wagtailadmin_pages:edit", story.pk)
    editor.enter("seats", "50")
    assert story.seats.get() == (5 if is_live else 50)
    editor.enter("seats", "5")
    editor.toggle("featured")
    story.seats.decrement()
    editor.publish()
    assert (story.seats.get(), story.featured.get()) == (4, True)


def test_new_snippet_with_text_that_is_stripped(editor):
    editor.open("wagtailsnippets_magazine_advert:add")
    editor.enter("text", "Buy")
    for entry in ("Cheap ", "Cheap and good", "Cheap"):
        editor.enter("slogan", entry)
    editor.publish()
    assert Advert.objects.get().slogan.get() == "Cheap"
