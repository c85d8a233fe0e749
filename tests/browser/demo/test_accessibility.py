"""The dashboard before axe-core: light, dark, on a phone, connected and not."""

import re

import pytest

from example_project.demo import Demo, Visitor
from tests.browser.chrome import Chrome
from tests.browser.conftest import GetDemo
from tests.browser.demo.accessibility import DRAWN, LIVE, faults


@pytest.fixture(scope="module")
def demo(get_demo: GetDemo) -> Demo:
    started = get_demo("memory")
    visitor = Visitor(started.addresses[0])
    visitor.load()
    visitor.post("click/")
    visitor.post("say/", text="Good morning")
    if re.search('id="banner"[^>]* hidden', visitor.load()):
        visitor.post("maintenance/")  # its banner is to be seen
    return started


@pytest.mark.parametrize("scheme", ["light", "dark"])
@pytest.mark.parametrize("width", [1100, 360], ids=["desk", "phone"])
def test_dashboard_has_no_fault(demo: Demo, chrome: Chrome, scheme: str, width: int) -> None:
    with chrome.page() as page:
        page.look(width=width, height=900, scheme=scheme)
        page.open(demo.addresses[0] + "cluster/")
        page.wait_for(LIVE)
        page.wait_for(DRAWN)
        page.wait_for("document.getAnimations().length === 0")
        assert faults(page) == []


def test_checker_sees_a_picture_without_a_name(demo: Demo, chrome: Chrome) -> None:
    """A chart would get its name back at once."""
    with chrome.page() as page:
        page.open(demo.addresses[0] + "cluster/")
        page.wait_for(DRAWN)
        page.evaluate(
            "(() => { const picture = document.createElement('div'); picture.setAttribute('role', 'img');"
            " document.querySelector('dref-chart').after(picture); })()"
        )
        assert [fault[1] for fault in faults(page)] == ["role-img-alt"]
