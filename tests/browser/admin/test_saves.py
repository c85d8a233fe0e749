"""A save in the admin changes what the user meant: after Back, a double click, an outage, or a change of the order."""

from types import SimpleNamespace

import pytest
from django.contrib import admin
from django.core.management import call_command
from django.urls import path

from dref_django import DRef
from dref_django.fields.admin import DRefAdminMixin
from dref_django.testing import isolate
from tests.browser.admin.staff import REFS, SUBMIT, Staff, change_page
from tests.fields.shop.models import Article
from tests.support.kinds import installed, make
from tests.support.servers import RedisServer

pytestmark = pytest.mark.urls(__name__)
LIST = "shop/article/"
SETTINGS = f"{REFS}settings/{__name__.replace('_', '_5F')}.Till/form/"
SAVE = "[name=_save]"
PRICE = "[name='/saves.price']"
BANNER = "[name='/saves.banner']"


class ArticleAdmin(DRefAdminMixin, admin.ModelAdmin):
    fields = ("title", "views", "featured", "label")
    list_display = ("__str__", "score", "featured", "title")
    list_editable = ("score", "featured", "title")
    ordering = ("-score", "pk")


site = admin.AdminSite()
admin.sites.all_sites.discard(site)
site.register(Article, ArticleAdmin)
for model, model_admin in admin.site._registry.items():
    if model._meta.app_label == "dref_django":
        site.register(model, type(model_admin))
urlpatterns = [path("admin/", site.urls)]


@pytest.fixture
def staff(live_server, admin_client, chrome):
    with chrome.page() as page:
        page.look(width=1280, height=900, scheme="light")
        page.call("Network.setCookie", name="sessionid", value=admin_client.session.session_key, url=live_server.url)
        yield Staff(page, SimpleNamespace(addresses=[f"{live_server.url}/"]))


@pytest.fixture
def till():
    class Till:
        __qualname__ = "Till"
        price = DRef("saves.price", 10)
        banner = DRef("saves.banner", "")

    return Till


@pytest.fixture
def drinks(staff):
    with isolate():
        yield [Article.objects.create(title=title, score=score) for title, score in [("Tea", 30), ("Coffee", 20)]]


def enter(staff, selector, text):
    """Types the text, since a browser restores only what the user has changed."""
    staff.page.click(selector)
    staff.page.evaluate("document.activeElement.select()")
    staff.page.type(text)


def go_back(staff):
    staff.page.evaluate("window.isOld = true; history.back()")
    staff.page.wait_for("!window.isOld && performance.getEntriesByType('navigation')[0].loadEventEnd > 0")
    staff.page.evaluate("new Promise(requestAnimationFrame)")  # entries are restored after the load event


def set_score(article, score):
    article.score.set(score)
    call_command("dref", "mirror", "--once", "--database=default")
    assert Article.objects.filter(score=score).exists()


def test_conflict_in_a_sorted_list_is_beside_its_row(staff, drinks):
    tea, coffee = drinks
    staff.visit(LIST)
    set_score(coffee, 35)
    enter(staff, "[name=form-1-score]", "0")
    staff.press(SAVE)
    assert staff.texts("#result_list tr:has(.errorlist) th") == ["Coffee"]
    assert staff.value("#result_list tr:has(.errorlist) [type=number]") == "0"
    staff.press(SAVE)
    assert (tea.score.get(), coffee.score.get()) == (30, 0)


def test_back_in_a_form_keeps_newer_values(staff, drinks):
    tea, _ = drinks
    staff.visit(f"{LIST}{tea.pk}/change/")
    enter(staff, "#id_views", "200")
    staff.page.click("#id_featured")
    staff.press(SAVE)
    tea.views.increment(40)
    tea.featured.set(False)
    go_back(staff)
    enter(staff, "#id_title", "Green tea")
    staff.press(SAVE)
    assert (Article.objects.get(pk=tea.pk).title, tea.views.get(), tea.featured.get()) == ("Green tea", 240, False)


def test_back_in_a_list_moves_no_entry_to_another_row(staff, drinks):
    tea, coffee = drinks
    staff.visit(LIST)
    enter(staff, "[name=form-1-score]", "50")
    enter(staff, "[name=form-1-title]", "Mocha")
    staff.press(SAVE)
    set_score(coffee, 60)
    staff.visit("")
    go_back(staff)
    go_back(staff)
    staff.press(SAVE)
    found = [(each.title, each.score.get()) for each in Article.objects.order_by("pk")]
    assert found == [(tea.title, 30), ("Mocha", 60)]


@pytest.mark.usefixtures("drinks")
@pytest.mark.parametrize(
    ("address", "selector"),
    [(SETTINGS, PRICE), (change_page("saves.price"), PRICE), (change_page("saves.price") + "?json=1", "#dref-value")],
    ids=["settings", "ref", "json"],
)
def test_back_keeps_a_newer_setting(staff, till, address, selector):
    staff.visit(address)
    enter(staff, selector, "11")
    staff.press(SUBMIT)
    till.price.set(22)
    go_back(staff)
    staff.press(SUBMIT)
    assert till.price.get() == 22


def test_second_click_on_save_blames_nobody(staff, drinks):
    tea, _ = drinks
    staff.visit(f"{LIST}{tea.pk}/change/")
    enter(staff, "#id_views", "5000")
    # The first click, whose response the browser drops.
    staff.page.evaluate("fetch('', {method: 'POST', body: new FormData(article_form), redirect: 'manual'})")
    assert tea.views.get() == 5000
    staff.press(SAVE)
    assert (staff.here, staff.texts(".errorlist")) == (LIST, [])


def test_conflict_shows_the_other_text_and_can_keep_it(staff, drinks):
    tea, _ = drinks
    staff.visit(f"{LIST}{tea.pk}/change/")
    tea.label.set("theirs")
    enter(staff, "#id_label", "mine")
    staff.press(SAVE)
    assert "to theirs." in staff.texts(".errorlist")[0]
    staff.page.click(".dref-keep")
    staff.press(SAVE)
    assert (staff.here, tea.label.get()) == (LIST, "theirs")


def test_settings_keep_their_entries_while_the_server_is_down(request, staff, till):
    with RedisServer() as server, installed(make("redis", request, options={"URL": server.url})):
        options = {"URL": server.url}
        staff.visit(SETTINGS)
        enter(staff, PRICE, "11")
        enter(staff, BANNER, "Sale")
    with installed(make("redis", request, options=options, timeout=0.1)):
        staff.press(SUBMIT)
    assert "Nothing was changed" in staff.texts(".messagelist li")[0]
    assert (staff.value(PRICE), staff.value(BANNER)) == ("11", "Sale")
    with isolate():
        staff.press(SUBMIT)
        assert (till.price.get(), till.banner.get()) == (11, "Sale")
