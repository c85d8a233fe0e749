"""Lists the pages of the documentation, and what their examples import."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path
from textwrap import dedent

from tests.support.examples import ROOT

PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
PYTHON = re.compile(r"^( *)```python\n(.*?)^\1```", re.DOTALL | re.MULTILINE)


def imported(page: Path) -> Iterator[tuple[str, str]]:
    """Module and name of everything that the page's examples import from dref_django."""
    for _, code in PYTHON.findall(page.read_text()):
        for node in ast.walk(ast.parse(dedent(code), page.name)):
            if isinstance(node, ast.ImportFrom) and (node.module or "").startswith("dref_django"):
                yield from ((node.module or "", alias.name) for alias in node.names)
