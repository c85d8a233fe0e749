"""A process of the demo is killed and comes back: what its pages show then, and what the others show meanwhile."""

import pytest

from example_project.demo import Demo, Visitor
from tests.browser.chrome import Chrome, Page
from tests.browser.conftest import GetDemo
from tests.support.patience import PATIENCE

LIVE = "document.documentElement.dataset.drefStatus === 'connected'"
LOST = "document.documentElement.dataset.drefStatus === 'reconnecting'"


def shows(selector: str, text: str) -> str:
    return f"document.querySelector({selector!r}).textContent === {text!r}"


def role_is(port: str, role: str) -> str:
    return f"document.querySelector('#nodes [data-port=\"{port}\"]').dataset.role === '{role}'"


def leader_among(ports: list[str]) -> str:
    return f"{ports}.includes(document.querySelector('#leader').textContent)"


@pytest.mark.parametrize("backend", ["postgres", "raft", "redis"])
def test_leader_is_killed_and_its_pages_and_the_others_are_right_again(
    backend: str, chrome: Chrome, get_demo: GetDemo
) -> None:
    demo = get_demo(backend)
    ports = [str(port) for port in demo.ports]
    with chrome.page() as orphan, chrome.page() as other:
        other.open(demo.addresses[0] + "cluster/")
        other.wait_for(leader_among(ports))
        old = other.text("#leader")
        number, rest = ports.index(old), [port for port in ports if port != old]
        other.open(demo.addresses[ports.index(rest[0])] + "cluster/")
        orphan.open(demo.addresses[number] + "cluster/")
        for page in (other, orphan):
            page.wait_for(LIVE)

        other.click(f"[aria-label='Kill port {old}']")
        other.wait_for_text("#answer", f"Asked the launcher to kill port {old}.")
        demo.supervise()
        orphan.wait_for(LOST)
        orphan.evaluate("void (document.querySelector('#text').value = 'Anybody there?')")
        orphan.click(".say button")
        orphan.wait_for("document.querySelector('#answer').textContent.startsWith('Not sent')")
        assert orphan.evaluate("document.querySelector('#answer a').port") in rest
        assert orphan.evaluate("document.querySelector('#text').value") == "Anybody there?"
        assert orphan.text("dref-status").startswith("connection lost, values as of ")
        clicks = clicked(demo, ports.index(rest[0]), other)  # missed by the orphan
        other.wait_for(leader_among(rest))
        other.wait_for(role_is(old, "gone"))

        demo.restart(number)
        orphan.wait_for(LIVE, 2 * PATIENCE)
        orphan.wait_for(shows("#clicks", clicks))
        orphan.wait_for(leader_among(rest))
        assert orphan.text("dref-status") == "live"
        assert orphan.text("#answer") == ""
        for page in (other, orphan):
            page.wait_for(role_is(old, "follower"))


@pytest.mark.parametrize("backend", ["postgres", "raft", "redis"])
def test_schedule_goes_on_when_the_process_that_ran_it_is_killed(
    backend: str, chrome: Chrome, get_demo: GetDemo
) -> None:
    demo = get_demo(backend)
    ports = [str(port) for port in demo.ports]
    with chrome.page() as page:
        page.open(demo.addresses[0] + "cluster/")
        page.wait_for(f"{ports}.includes(document.querySelector('#scheduled-on').textContent)")
        old = page.text("#scheduled-on")
        page.open(
            next(address for port, address in zip(ports, demo.addresses, strict=True) if port != old) + "cluster/"
        )
        page.wait_for(LIVE)

        demo.kill(ports.index(old))
        before = page.text("#scheduled").replace(",", "")
        page.wait_for(f"!({shows('#scheduled-on', old)})", 2 * PATIENCE)
        page.wait_for(f"Number(document.querySelector('#scheduled').textContent.replaceAll(',', '')) > {before} + 1")
        demo.restart(ports.index(old))


def clicked(demo: Demo, number: int, page: Page) -> str:
    """How many clicks there are after three more, as a page shows them."""
    before = int(page.text("#clicks").replace(",", ""))
    visitor = Visitor(demo.addresses[number])
    visitor.load()
    for _ in range(3):
        visitor.post("click/")
    page.wait_for_text("#clicks", f"{before + 3:,}")
    return page.text("#clicks")


def test_process_that_forgot_everything_sets_its_pages_back(chrome: Chrome, get_demo: GetDemo) -> None:
    """On memory a restart is a new epoch: what the page has resumed from is worth nothing there."""
    demo = get_demo("memory")
    with chrome.page() as page:
        page.open(demo.addresses[0] + "cluster/")
        page.wait_for(LIVE)
        assert int(clicked(demo, 0, page).replace(",", "")) >= 3
        demo.kill(0)
        page.wait_for(LOST)
        demo.restart(0)
        page.wait_for(LIVE, 2 * PATIENCE)
        page.wait_for_text("#clicks", "0")
        assert clicked(demo, 0, page) == "3"
