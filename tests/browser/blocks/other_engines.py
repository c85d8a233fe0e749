"""The tests of forms and widgets in blocks, in Firefox and WebKit. pytest collects this file only if it is named."""

import pytest

from tests.browser.blocks.test_beside_widgets import *  # noqa: F403
from tests.browser.blocks.test_forms import *  # noqa: F403 -- its tests and fixtures
from tests.browser.blocks.test_forms_random import test_no_entry_moves_is_lost_or_stays_held  # noqa: F401
from tests.browser.blocks.visits import LIVE
from tests.browser.engines import Firefox, WebKit


@pytest.fixture(scope="module", params=[Firefox, WebKit])
def window(request):
    with request.param() as driver, driver.window() as opened:
        yield opened


@pytest.fixture
def visit(site, window):
    def opened(body):
        site.body = body
        window.open(site.address)
        window.wait_for(LIVE)
        return window

    yield opened
    window.open("about:blank")
