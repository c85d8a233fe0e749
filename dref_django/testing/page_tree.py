"""Parses a page for `live_page()`: its text, its live parts and what they watch.

`dref-block.js`, `dref-elements.js` and `dref-attributes.js` describe the markup.
"""

import json
from collections.abc import Iterator
from dataclasses import dataclass, field
from html.parser import HTMLParser
from typing import Any, Final

from django.utils.html import VOID_ELEMENTS

BLOCK: Final = "dref-block"
LIVE_TAGS: Final = {"dref-value", "dref-flag", "dref-progress", "dref-chart"}

_INVISIBLE: Final = {"noscript", "script", "style", "template", "title"}
_INLINE: Final = {BLOCK, *LIVE_TAGS, *"a abbr b code em i mark s small span strong sub sup time u".split()}  # noqa: SIM905
_OPTIONAL_END: Final = {"dd", "dt", "li", "option", "p", "td", "th", "tr"}
_WITH_WATCH: Final = ("data-dref-attr-", "data-live-max", "data-may-roll-out")
"""How the names of those attributes begin whose JSON describes a value to watch."""


@dataclass(eq=False)
class Element:
    """An HTML element, or a block. The `attributes` of a block are its state."""

    tag: str
    attributes: dict[str, Any]
    children: list[Element | str] = field(default_factory=list)

    @property
    def elements(self) -> list[Element]:
        return [each for each in self.children if isinstance(each, Element)]

    def walk(self) -> Iterator[Element]:
        yield self
        for child in self.elements:
            yield from child.walk()

    def watches(self) -> list[dict[str, Any]]:
        """Returns the name, watch token and ticket of each value that this element follows."""
        if self.tag == BLOCK:
            return list(self.attributes["refs"])
        found = [json.loads(text) for name, text in self.attributes.items() if name.startswith(_WITH_WATCH) and text]
        if self.tag in LIVE_TAGS and "name" in self.attributes:
            found.append(self.attributes)
        return found

    def text(self, *, with_state: bool = False) -> str:
        """Returns the visible text, with a line break around each element that is not inline."""
        if self.tag in _INVISIBLE or "hidden" in self.attributes:
            return ""
        text = self._state() if with_state else ""
        for child in self.children:
            text += " ".join(child.split("\n")) if isinstance(child, str) else child.text(with_state=with_state)
        return text if self.tag in _INLINE else f"\n{text}\n"

    def live_parts(self) -> Iterator[str]:
        """Describes each part that should be up to date, in lines that can be compared."""
        if self.tag == BLOCK or (self.tag in LIVE_TAGS and self.watches()):
            yield from (f"{self.tag}: {line}" for line in lines_of(self.text(with_state=True)) or [""])
            return
        if self.watches():
            yield f"{self.tag}: {self._state()}".strip()
        for child in self.elements:
            yield from child.live_parts()

    def _state(self) -> str:
        """Describes the attributes that show something: the classes, those of `dref_attr`, and a bar's position."""
        names = {"class", *(each["attribute"] for each in self.watches() if "attribute" in each)}
        if self.tag == "progress":
            names |= {"value", "max"}
        state = {name: self.attributes[name] for name in names & self.attributes.keys()}
        if classes := set(state.pop("class", "").split()):  # their order shows nothing, nor does an empty attribute
            state["class"] = " ".join(sorted(classes))
        return "".join(f"[{name}={text}] " for name, text in sorted(state.items()))


def lines_of(text: str) -> list[str]:
    """Returns the lines of `text` that are not blank, with single spaces between their words."""
    return [" ".join(line.split()) for line in text.split("\n") if line.strip()]


def parse(html: str) -> Element:
    parser = _Parser()
    parser.feed(html)
    parser.close()
    return parser.root


class _Parser(HTMLParser):
    def __init__(self) -> None:
        super().__init__()
        self.root = Element("", {})
        self._open = [self.root]

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        # Reversed, because a browser keeps the first of two attributes with one name.
        element = Element(tag, {name: value or "" for name, value in reversed(attrs)})
        state = element.attributes.get("data-dref-block") if tag == "template" else None
        if state == "":
            self.handle_endtag(BLOCK)
            return
        if state is not None:
            element = Element(BLOCK, json.loads(state))
        for watch in element.watches():
            if watch.get("attribute") == "class":  # the script adds the classes of an element's further tags
                classes = watch["texts"][watch["position"]] or ""
                element.attributes["class"] = f"{element.attributes.get('class', '')} {classes}"
        self._end_sibling(tag)
        self._open[-1].children.append(element)
        if tag not in VOID_ELEMENTS:
            self._open.append(element)

    def handle_endtag(self, tag: str) -> None:
        for index, element in reversed(list(enumerate(self._open))):
            if element.tag == tag:
                del self._open[index:]
            if element.tag in (tag, BLOCK):
                return

    def handle_data(self, data: str) -> None:
        self._open[-1].children.append(data)

    def _end_sibling(self, tag: str) -> None:
        """Ends the previous element of this kind, if HTML allows leaving out its end tag, as for `<li>`."""
        for element in reversed(self._open):
            if element.tag not in _OPTIONAL_END:
                return
            if element.tag == tag:
                self.handle_endtag(tag)
                return
