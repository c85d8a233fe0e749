"""htmx, Turbo and Unpoly, as npm has them, replace parts of a page by HTML that is older than what the page shows."""

from collections.abc import Callable
from pathlib import Path
from typing import Final

import pytest

from tests.browser.client.module import Module

PACKAGES: Final = Path(__file__).parents[1] / "node_modules"
SERVED: Final = (
    '<div id="part"><dref-value name="a">served</dref-value><dref-flag name="b" hidden>on</dref-flag>'
    '<dref-status role="status">not live</dref-status></div>'
)
"""What the server has rendered: no value of `a`, `b` off."""

HTMX: Final = "void htmx.swap('#part', html, {{ swapStyle: '{}' }})"
TURBO: Final = (
    "void Turbo.renderStreamMessage(`<turbo-stream action='replace' {} target='part'>"
    "<template>${{html}}</template></turbo-stream>`)"
)
WAYS: Final = {
    "htmx innerHTML": ("htmx.org/dist/htmx.min.js", HTMX.format("innerHTML")),
    "htmx outerHTML": ("htmx.org/dist/htmx.min.js", HTMX.format("outerHTML")),
    "Turbo replace": ("@hotwired/turbo/dist/turbo.es2017-umd.js", TURBO.format("")),
    "Turbo morph": ("@hotwired/turbo/dist/turbo.es2017-umd.js", TURBO.format("method='morph'")),
    "Unpoly": ("unpoly/unpoly.min.js", "void up.render({ target: '#part', document: html })"),
}
IS_TRUE: Final = (
    "document.querySelector('dref-value').textContent === '42' && !document.querySelector('dref-flag').hidden"
    " && document.querySelector('dref-status').textContent === 'live'"
)


@pytest.fixture(params=WAYS)
def replace(request: pytest.FixtureRequest, module: Module) -> Callable[[], None]:
    """Replaces `#part` by the server's HTML, which is marked so that one sees when it is there."""
    package, call = WAYS[request.param]
    module.run((PACKAGES / package).read_text() + "\n;void 0")
    module.run(f"void (window.html = {SERVED!r}.replace('id=', 'data-new=\"1\" id='))")

    def replaced() -> None:
        module.run("document.querySelector('#part').removeAttribute('data-new')")
        module.run(call)

    return replaced


def test_page_shows_the_truth_after_its_html_was_replaced(module: Module, replace: Callable[[], None]) -> None:
    module.show(SERVED)
    module.sockets(1)
    module.greet()
    module.snapshot("a", "42")
    module.snapshot("b", "true")
    module.wait_for(IS_TRUE)
    replace()
    module.wait_for(
        "document.querySelector('#part').dataset.new !== undefined || document.querySelector('#part #part')"
    )
    module.wait_for(IS_TRUE)


def test_without_a_connection_the_html_of_the_server_is_newer(module: Module, replace: Callable[[], None]) -> None:
    module.show(SERVED)
    module.sockets(1)
    module.greet()
    module.snapshot("a", "42")
    module.run("void endless.push('connect')")
    module.drop()
    replace()
    module.wait_for("document.querySelector('dref-value').textContent === 'served'")
    module.run("window.dispatchEvent(new Event('online'))")
    module.sockets(2)
    module.greet()
    module.hear("current", name="a", epoch="e", version=1)
    module.wait_for("document.querySelector('dref-value').textContent === '42'")
