"""`{% dref_block ... shared=True %}` in real browsers of a signed-in user."""

# ruff: noqa: F811 -- fixtures are imported

from django.contrib import auth
from django.contrib.auth.models import User
from django.http import HttpResponseRedirect

from dref_django import is_refresh
from tests.browser.blocks.visits import LIVE, PLAIN, STALE, change, pytestmark, rest, site, visit  # noqa: F401

SHARED = "{% dref_block changed shared=True %}<p id='shared'>{{ text }} for {{ user }}</p>{% enddref_block %}"


def sign_in(request):
    if not is_refresh():
        auth.login(request, User.objects.get_or_create(username="ann")[0])


def test_all_pages_get_one_rendering_for_nobody(site, visit):
    site.before = sign_in
    pages = [visit(SHARED) for _ in range(3)]
    rest(site.context["changed"], *pages)
    for text in ("second", "third"):
        site.refreshes.clear()
        change(site, text=text)
        for page in pages:
            page.wait_for_text("#shared", f"{text} for AnonymousUser")
            page.wait_for(LIVE)
        assert site.refreshes == ["/"]
    assert not pages[0].complaints


def test_private_block_beside_a_shared_one_keeps_its_visitor(site, visit):
    site.before = sign_in
    page = visit(SHARED + PLAIN.replace("{{ text }}", "{{ text }} for {{ user }}"))
    change(site, text="second")
    page.wait_for_text("#shared", "second for AnonymousUser")
    page.wait_for_text("#text", "second for ann")


def test_view_that_needs_a_user_says_so(site, visit, caplog):
    site.before = lambda request: sign_in(request) or (None if request.user.pk else HttpResponseRedirect("/login/"))
    page = visit(SHARED)
    change(site, text="second")
    page.wait_for(f"shared.dataset.drefStale === 'private' && {STALE}")
    assert "remove shared=True" in page.evaluate("warned.join()")
    assert "has no cookies and no user" in caplog.text
