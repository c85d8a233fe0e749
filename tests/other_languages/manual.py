"""Takes the examples for Node from the manual."""

import re

from tests.support.examples import ROOT

GUIDE = (ROOT / "docs/guide/other_languages.md").read_text()
REDIS, POSTGRES = (ROOT / "docs/internals/format.md").read_text().split("\n## PostgreSQL\n")


def blocks(text, language="js"):
    return re.findall(f"```{language}\n(.*?)```", text, re.DOTALL)


def replaced(code, old, new):
    """Fails if the example has changed, so that it never connects to the address that the manual prints."""
    assert old in code
    return code.replace(old, new)


WATCH, CONNECT_TO_REDIS, CONNECT_TO_POSTGRES, READ_AND_WRITE, TAKE_A_LOCK = blocks(GUIDE)
