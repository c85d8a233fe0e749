"""The shop's dashboard of the example project, served by real processes."""

import re
import struct
from decimal import Decimal
from urllib.error import HTTPError

import pytest

from example_project.demo import Visitor
from example_project.people import OWNER
from tests.browser.admin.staff import SUBMIT, logged_in
from tests.browser.demo.accessibility import LIVE, faults

TEAPOTS = "document.querySelector('#product-5 .stock').innerText.trim()"


def opened(page, address):
    page.open(address)
    page.wait_for(LIVE)
    return page


def shopper(address):
    """Returns a visitor of the open shop. Other tests may have closed it."""
    visitor = Visitor(address)
    if not re.search('id="banner"[^>]* hidden', visitor.load()):
        visitor.post("maintenance/")
    return visitor


def money(text):
    assert re.fullmatch(r"€?\d{1,3}(,\d{3})*\.\d\d", text)
    return Decimal(text.strip("€").replace(",", ""))


def bars(page):
    return page.evaluate(
        "[...document.querySelectorAll('#revenue title')].map((bar) => bar.textContent.split(' ').pop())"
    )


def test_last_teapot_is_sold_once_and_another_page_follows(demo, chrome):
    shopper(demo.addresses[0])
    with chrome.page() as ordering, chrome.page() as watching:
        opened(watching, demo.addresses[0])
        opened(ordering, demo.addresses[-1])
        assert len([bar for bar in bars(watching) if money(bar)]) >= 20
        orders, unshipped = int(watching.text("#orders")), int(watching.text("#unshipped"))
        takings, before = money(watching.text("#takings")), bars(watching)
        assert watching.evaluate(TEAPOTS) == "1"

        ordering.click("#product-5 .buy")
        ordering.wait_for("document.querySelector('#answer').textContent.endsWith('Iron teapot, for €64.00.')")
        watching.wait_for_text("#orders", str(orders + 1))
        watching.wait_for_text("#unshipped", str(unshipped + 1))
        watching.wait_for_text("#takings", f"€{takings + 64:,}")
        assert bars(watching) != before
        watching.wait_for(f"{TEAPOTS} === 'sold out'")
        assert not watching.complaints
        watching.click("#product-5 .buy")
        watching.wait_for_text("#answer", "Iron teapot is sold out. Nothing was ordered.")

        likes = int(watching.text("#shelf button dref-value"))
        ordering.click("#shelf button")
        watching.wait_for_text("#shelf button dref-value", str(likes + 1))

        watching.click("#product-5 a")
        watching.wait_for(f"document.querySelector('#product-orders') && {LIVE}")
        watching.click("#product-orders tbody tr:last-child button")
        ordering.wait_for_text("#latest tbody .badge", "Shipped")
        watching.wait_for_text("#product-orders tbody tr:last-child .badge", "Shipped")
        assert not ordering.complaints


def test_double_click_buys_once_and_its_message_covers_nothing_and_expires(chrome, get_demo):
    address = get_demo("memory").addresses[0]
    visitor = shopper(address)
    with chrome.page() as page:
        page.look(width=390, height=800, scheme="light")
        opened(page, address)
        orders = int(page.text("#orders"))
        places = "JSON.stringify([...document.querySelectorAll('nav a, .buy')].map((e) => e.getBoundingClientRect().y))"
        before = page.evaluate(places)
        # The second click comes after the answer, as from a fast server.
        page.evaluate("""{
            const [answer, button] = ["#answer", "#product-1 .buy"].map((each) => document.querySelector(each));
            const sooner = setTimeout;
            const byHand = { 800: "rest", 8000: "expire" };
            window.setTimeout = (run, wait, ...more) =>
                wait in byHand ? void (window[byHand[wait]] = run) : sooner(run, wait, ...more);
            new MutationObserver((_, observer) => {
                if (!answer.textContent) return;
                observer.disconnect();
                sooner(() => button.click(), 120);
                sooner(() => (window.hasClicked = true), 121);
            }).observe(answer, { childList: true });
            button.click();
        }""")
        page.wait_for("window.hasClicked && document.querySelector('#answer').textContent.startsWith('Thank you')")
        assert f'id="orders">{orders + 1}<' in visitor.load()
        assert page.evaluate("document.querySelector('#product-1 .buy').form.ariaBusy") == "true"
        assert page.evaluate(places) == before
        assert page.evaluate("""{
            const boxOf = (selector) => document.querySelector(selector).getBoundingClientRect();
            const [nav, answer, header] = ["nav", "#answer", "header"].map(boxOf);
            nav.bottom <= answer.top && answer.bottom <= header.top;
        }""")
        page.evaluate("void (rest(), expire())")
        assert page.text("#answer") == ""
        page.wait_for("!document.querySelector('#product-1 .buy').form.ariaBusy")
        page.click("#product-1 .buy")
        page.wait_for_text("#orders", str(orders + 2))


def test_likes_change_the_ranking_and_move_no_button(chrome, get_demo):
    with chrome.page() as page:
        opened(page, get_demo("memory").addresses[0] + "articles/")
        like = "#articles tbody tr:last-child [aria-label^=Like]"
        title = page.text("#articles tbody tr:last-child th").split(" featured")[0].strip()
        rows = "[...articles.tBodies[0].rows].map((row) => row.id).join()"
        before = page.evaluate(rows)
        for _ in range(3):
            page.click(like)
        page.wait_for_text("#ranking li", title)
        assert page.evaluate(rows) == before


@pytest.mark.parametrize(("scheme", "width"), [("light", 1100), ("dark", 320)])
def test_page_fits_its_window_and_is_accessible(chrome, get_demo, scheme, width):
    with chrome.page() as page:
        page.look(width=width, height=900, scheme=scheme)
        opened(page, get_demo("memory").addresses[0])
        assert page.evaluate(f"document.documentElement.scrollWidth <= {width}"), "it scrolls sideways"
        assert page.evaluate("document.querySelector('.buy').getBoundingClientRect().bottom") < 600, "below the fold"
        assert faults(page) == []


def test_job_moves_its_bar_and_the_pictures_of_the_readme_are_taken(chrome, get_demo, pictures):
    demo = get_demo("redis")
    visitor = shopper(demo.addresses[-1])
    with chrome.page() as page:
        opened(page, demo.addresses[0])
        visitor.post("shop/ship/")
        page.wait_for("Number(document.querySelector('#total')?.textContent) > 0")
        for product in (1, 2, 4):
            visitor.post(f"shop/buy/{product}/")
        page.wait_for("document.querySelector('#shipping progress').position === 1")
        page.wait_for("document.querySelector('#unshipped').textContent <= 3")
        for scheme, width in (("light", 1200), ("dark", 1200), ("light", 390)):
            page.look(width=width, height=900, scheme=scheme)
            opened(page, demo.addresses[0])
            page.wait_for("document.getAnimations().length === 0")
            picture = pictures / f"dashboard-{'phone' if width < 600 else scheme}.png"
            page.screenshot(picture)
            assert struct.unpack(">II", picture.read_bytes()[16:24])[0] == width


@pytest.mark.parametrize(("place", "label"), [(2, "Articles"), (3, "Lock"), (4, "Settings")])
def test_menu_leads_to_pages_that_fit_and_are_accessible(chrome, get_demo, pictures, place, label):
    with chrome.page() as page:
        opened(page, get_demo("memory").addresses[0])
        page.click(f"nav a:nth-child({place})")
        page.wait_for(f"document.querySelector('[aria-current]')?.textContent === '{label}' && {LIVE}")
        for scheme, width in (("light", 1200), ("dark", 1200), ("light", 320)):
            page.look(width=width, height=700, scheme=scheme)
            page.wait_for("document.getAnimations().length === 0")
            page.screenshot(pictures / f"{label.lower()}-{'phone' if width < 600 else scheme}.png")
            assert page.evaluate("document.documentElement.scrollWidth") <= width
            assert faults(page) == []
        assert not page.complaints


def test_featured_article_is_marked_on_another_page(chrome, get_demo):
    address = get_demo("memory").addresses[0]
    visitor = Visitor(address)
    visitor.load()
    with chrome.page() as page:
        page.open(address + "articles/")
        page.wait_for(LIVE)
        marks = "document.querySelector('#articles').innerText.split('featured').length"
        before = page.evaluate(marks)
        visitor.post("articles/1/feature/")
        page.wait_for(f"{marks} === {before + 1}")


def test_owner_changes_the_settings_and_an_open_page_follows(chrome, get_demo, pictures):
    demo = get_demo("memory")
    visitor = shopper(demo.addresses[0])
    with chrome.page() as page, logged_in(chrome, demo, OWNER) as owner:
        page.open(demo.addresses[0] + "settings/")
        page.wait_for(LIVE)
        owner.visit("")
        owner.press(".model-refsettings th a")
        owner.fill("[name='/demo.settings.packing']", "500 ms")
        owner.page.click("[value='Sencha, 100 g']")
        owner.page.screenshot(pictures / "owner.png")
        owner.fill("[name='/demo.settings.tasting-box']", "39.999")
        owner.press(SUBMIT)
        assert "2 decimal places" in owner.texts(".errorlist")[0]
        owner.fill("[name='/demo.settings.tasting-box']", "39.99")
        owner.press(SUBMIT)
        page.wait_for(r"/Sencha[^]*0\.5 s/.test(document.querySelector('#values').innerText)")
    assert visitor.load().count('<span class="low">sold out') == 1
    with pytest.raises(HTTPError, match="409") as refusal:
        visitor.post("shop/buy/3/")
    refusal.value.close()
