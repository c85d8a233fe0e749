"""Finds the pages and headings of the manual that a source file cites."""

import ast
import io
import re
import tokenize
from typing import NamedTuple

CITATION = re.compile(r'(?:"(?P<heading>[^"]+)" (?:in|of) `?)?(?P<page>[\w/]+\.(?:md|rst))\b(?:#(?P<anchor>[\w-]+))?')
LINE_BREAK = re.compile(r"\s*\n\s*(?:(?:#|\*|//|--) +)?")
"""A line break, with the mark that continues a comment."""
CODE_BLOCK = re.compile(r"^ *```.*?^ *```", re.DOTALL | re.MULTILINE)


class Citation(NamedTuple):
    page: str
    anchor: str
    """That of the heading, or "" if the whole page is cited."""


def citations(source: str, suffix: str) -> set[Citation]:
    """Finds `docs/a.md`, `docs/a.md#a-heading` and `"A heading" in docs/a.md`."""
    texts = strings_and_comments(source) if suffix == ".py" else [source]
    matches = [match for text in texts for match in CITATION.finditer(LINE_BREAK.sub(" ", text))]
    return {Citation(match["page"], match["anchor"] or anchor_of(match["heading"] or "")) for match in matches}


def strings_and_comments(source: str) -> list[str]:
    """Python's parser joins adjacent literals, so a citation can span several."""
    constants = [node.value for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Constant)]
    tokens = tokenize.generate_tokens(io.StringIO(source).readline)
    comments = "\n".join(token.string for token in tokens if token.type == tokenize.COMMENT)
    return [comments, *(value for value in constants if isinstance(value, str))]


def anchors(page: str) -> set[str]:
    """Returns the anchors of the headings in a page of Markdown."""
    return {anchor_of(heading) for heading in re.findall(r"^#+ (.+)", CODE_BLOCK.sub("", page), re.MULTILINE)}


def anchor_of(heading: str) -> str:
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
