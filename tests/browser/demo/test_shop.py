"""The shop's dashboard of the example project, served by real processes."""

import re
import struct
from decimal import Decimal

import pytest

from example_project.demo import Visitor
from example_project.people import OWNER
from tests.browser.admin.staff import SUBMIT, logged_in
from tests.browser.demo.accessibility import DRAWN, LIVE, faults

FIRST_ROW = "document.querySelector('#latest tbody tr')"
STOCK = "[...document.querySelectorAll('#shelf td.money')].map((cell) => cell.textContent).join()"


def opened(page, address):
    page.open(address)
    page.wait_for(f"{LIVE} && {DRAWN}")
    return page


def money(text):
    assert re.fullmatch(r"€?\d{1,3}(,\d{3})*\.\d\d", text)
    return Decimal(text.strip("€").replace(",", ""))


def bars(page):
    return page.evaluate("document.querySelector('#revenue').chart.plot.data[1].map(Number)")


def test_order_on_one_page_moves_counters_table_and_chart_of_another(demo, chrome):
    with chrome.page() as ordering, chrome.page() as watching:
        opened(watching, demo.addresses[0])
        opened(ordering, demo.addresses[-1])
        assert watching.evaluate("[...document.scripts].map(({ src }) => src.split('/').pop())") == ["dref.js"]
        assert len([bar for bar in bars(watching) if bar]) >= 20
        orders, unshipped = int(watching.text("#orders")), int(watching.text("#unshipped"))
        takings, newest = money(watching.text("#takings")), watching.evaluate(f"{FIRST_ROW}.id")
        drawn = "document.querySelector('#revenue').chart.plot.data[1].join()"
        before = watching.evaluate(drawn)
        stock = watching.evaluate(STOCK)

        ordering.click("#order")
        watching.wait_for(f"{FIRST_ROW}.id !== '{newest}'")
        watching.wait_for_text("#orders", str(orders + 1))
        watching.wait_for_text("#unshipped", str(unshipped + 1))
        watching.wait_for_text("#takings", f"{takings + money(watching.text('#latest tbody .money')):,}")
        watching.wait_for(f"{drawn} !== '{before}'")
        watching.wait_for(f"{STOCK} !== '{stock}'")

        likes = int(watching.text("#shelf button dref-value"))
        ordering.click("#shelf button")
        watching.wait_for_text("#shelf button dref-value", str(likes + 1))

        watching.click("#latest tbody button")
        ordering.wait_for(f"{FIRST_ROW}.querySelector('.badge') !== null")
        assert not [*watching.complaints, *ordering.complaints]


@pytest.mark.parametrize(("scheme", "width"), [("light", 1100), ("dark", 320)])
def test_page_fits_its_window_and_is_accessible(chrome, get_demo, scheme, width):
    with chrome.page() as page:
        page.look(width=width, height=900, scheme=scheme)
        opened(page, get_demo("memory").addresses[0])
        assert page.evaluate(f"document.documentElement.scrollWidth <= {width}"), "it scrolls sideways"
        assert page.evaluate("document.querySelector('#order').getBoundingClientRect().bottom") < 600, "below the fold"
        assert faults(page) == []


def test_job_moves_its_bar_and_the_pictures_of_the_readme_are_taken(chrome, get_demo, pictures):
    demo = get_demo("redis")
    visitor = Visitor(demo.addresses[-1] + "shop/")
    visitor.load()
    with chrome.page() as page:
        opened(page, demo.addresses[0])
        visitor.post("ship/")
        page.wait_for("Number(document.querySelector('#total').textContent) > 0")
        for _ in range(3):
            visitor.post("order/")
        page.wait_for("document.querySelector('#shipping progress').position === 1")
        page.wait_for("document.querySelector('#unshipped').textContent <= 3")
        for scheme, width in (("light", 1200), ("dark", 1200), ("light", 390)):
            page.look(width=width, height=900, scheme=scheme)
            opened(page, demo.addresses[0])
            page.wait_for("document.getAnimations().length === 0")
            picture = pictures / f"dashboard-{'phone' if width < 600 else scheme}.png"
            page.screenshot(picture)
            assert struct.unpack(">II", picture.read_bytes()[16:24])[0] == width


@pytest.mark.parametrize(("place", "label"), [(2, "Rows"), (3, "Lock"), (4, "Settings")])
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
    with chrome.page() as page, logged_in(chrome, demo, OWNER) as owner:
        page.open(demo.addresses[0] + "settings/")
        page.wait_for(LIVE)
        owner.visit("")
        owner.press(".model-refsettings th a")
        owner.fill("[name='/demo.settings.packing']", "500 ms")
        owner.page.click("[value='Iron teapot']")
        owner.page.screenshot(pictures / "owner.png")
        owner.press(SUBMIT)
        page.wait_for(r"/Iron teapot[^]*0\.5 s/.test(document.querySelector('#values').innerText)")
