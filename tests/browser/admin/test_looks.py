"""The admin's pages before axe-core and the camera: light, dark, and on a phone."""

from pathlib import Path

import pytest

from dref_django import Log
from dref_django.logs.consumers import operations
from dref_django.logs.consumers.testing import consume
from example_project.demo import Demo, Visitor
from example_project.people import SUPERUSER
from tests.browser.admin.looks import look
from tests.browser.admin.staff import (
    ELECTIONS,
    LOCK,
    LOCKS,
    REFS,
    SHOWN,
    SUBMIT,
    TOKEN,
    awaited,
    change_page,
    logged_in,
    proofread,
)
from tests.browser.chrome import Chrome
from tests.browser.conftest import GetDemo
from tests.support.kinds import installed, make
from tests.support.own_logs import own_logs  # noqa: F401
from tests.support.patience import FOR_EVER

HISTORY = (80, 60, 20, 50, 50, 90, 30, 100)


def hold_up_a_consumer(demo: Demo, request: pytest.FixtureRequest) -> None:
    """In the demo's store: one event is set aside, and the next one fails."""

    def in_the_store():
        return installed(make("redis", request, prefix="dref", options={"URL": demo._environments[0]["DREF_DEMO_URL"]}))

    def clean_up():  # or later tests find the demo DEGRADED
        with in_the_store():
            operations.discard(orders, "billing")
            orders.delete()

    with in_the_store():
        orders = Log("shop.orders", keep=1000)
        orders.consumer("billing", backoff=FOR_EVER)(lambda event: event.value["customer"])
        for number in range(4):
            orders.append({"order": number, "amount": "49.90", "note": "Leave it with the neighbours. " * number})
        consume(orders, raise_errors=False)
        operations.skip(orders, "billing")
        consume(orders, raise_errors=False)
    request.addfinalizer(clean_up)


def test_pages_have_no_fault_and_fit_their_window(
    get_demo: GetDemo, chrome: Chrome, pictures: Path, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    demo = get_demo("redis")
    visitor = Visitor(demo.addresses[0])
    visitor.load()
    for path in ("click/", "maintenance/", "maintenance/", "articles/3/read/"):
        visitor.post(path)
    hold_up_a_consumer(demo, request)
    with logged_in(chrome, demo, SUPERUSER) as staff, chrome.page() as another:
        another.open(f"{demo.addresses[0]}cluster/")
        another.wait_for("document.querySelector('#here').textContent.includes('guests')")
        staff.visit(change_page(SHOWN))
        for number in HISTORY:
            staff.fill("#dref-value", str(number))
            staff.press(SUBMIT)
        pages = {"refs": REFS, "ref": change_page(SHOWN), "elections": ELECTIONS}
        pages |= {"flags": f"{REFS}flags/", "flag": change_page("demo.new-checkout")}
        pages |= {"presence": f"{REFS}presence/", "health": f"{REFS}health/"}
        pages |= {"settings": f"{REFS}settings/", "reset": f"{REFS}{SHOWN}/delete/"}
        pages["schedules"] = f"{REFS}schedules/"
        pages |= {"logs": f"{REFS}logs/", "log": f"{REFS}logs/events/?name=shop.orders"}
        pages["consumer"] = f"{REFS}logs/consumer/?name=shop.orders&consumer=billing"
        for name, page in pages.items():
            staff.visit(page)
            look(staff, name, pictures, tmp_path)
        proofread(staff)
        awaited(staff, LOCKS, LOCK, TOKEN, "")
        look(staff, "locks", pictures, tmp_path)
        staff.press(f"#content a[href*='name={LOCK}&']")
        look(staff, "break", pictures, tmp_path)
        staff.press(SUBMIT)
