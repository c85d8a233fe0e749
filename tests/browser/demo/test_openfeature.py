"""The web SDK of OpenFeature with its OFREP provider, as npm has them, follows a flag of the demo."""

import json
from pathlib import Path
from typing import Final

from example_project.demo import Visitor
from tests.browser.chrome import Chrome
from tests.browser.conftest import GetDemo

PACKAGES: Final = Path(__file__).parents[1] / "node_modules" / "@openfeature"
MODULES: Final = {
    "core": "dist/cjs/index.js",
    "web-sdk": "dist/cjs/index.js",
    "ofrep-core": "index.cjs.js",
    "ofrep-web-provider": "index.cjs.js",
}
"""Each needs those before it only."""
CLIENT: Final = """
const { OpenFeature } = require('@openfeature/web-sdk');
const { OFREPWebProvider } = require('@openfeature/ofrep-web-provider');
OpenFeature.setProviderAndWait(new OFREPWebProvider({ baseUrl: location.origin })).then(() => {
  window.flags = OpenFeature.getClient();
});
"""
VALUE: Final = "flags.getBooleanValue('demo.maintenance', false)"


def script() -> str:
    """The packages as a browser runs them, with the `require` that CommonJS modules expect."""
    parts = ["const loaded = {}; const require = (name) => loaded[name];"]
    for name, file in MODULES.items():
        text = (PACKAGES / name / file).read_text()
        parts.append(
            f"(() => {{ const module = {{ exports: {{}} }}; (function (module, exports) {{ {text}\n"
            f"}})(module, module.exports); loaded['@openfeature/{name}'] = module.exports; }})();"
        )
    return f"void (() => {{ {' '.join(parts)} {CLIENT} }})()"


def test_unmodified_client_follows_a_switch(chrome: Chrome, get_demo: GetDemo) -> None:
    """It does not poll, so it has been told."""
    address = get_demo("memory").addresses[0]
    visitor = Visitor(address)
    visitor.load()
    with chrome.page() as page:
        page.open(address)
        page.evaluate(script())
        page.wait_for("window.flags !== undefined")
        before = page.evaluate(VALUE)
        for expected in (not before, before):
            visitor.post("maintenance/")
            page.wait_for(f"{VALUE} === {json.dumps(expected)}")
