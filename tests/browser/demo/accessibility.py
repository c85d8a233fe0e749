"""Finds a page's accessibility faults with axe-core."""

import json
from pathlib import Path
from typing import Any, Final

from tests.browser.chrome import Page

AXE: Final = Path(__file__).resolve().parents[1] / "node_modules" / "axe-core" / "axe.min.js"
LIVE: Final = "document.documentElement.dataset.drefStatus === 'connected'"
DRAWN: Final = "[...document.querySelectorAll('dref-chart')].every((chart) => chart.chart && chart.chart.plot)"


def faults(page: Page, *, within: str = "html", without: tuple[str, ...] = ()) -> list[Any]:
    """What axe-core finds in the element of that selector, but for what it calls minor."""
    assert AXE.exists(), "axe-core comes with: make browser"
    page.evaluate(f"(() => {{ {AXE.read_text()} }})()")
    found = page.evaluate(
        f"axe.run({json.dumps({'include': [within], 'exclude': without})}, "
        "{ resultTypes: ['violations'] }).then(({ violations }) => violations.map("
        "({ id, impact, help, nodes }) => [impact, id, help, nodes.map((node) => node.html)]))"
    )
    return [fault for fault in found if fault[0] != "minor"]
