"""Stores JSON documents of any length in our table in the database, whose rows hold only 255 characters each."""

import hashlib
import json
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Any, Final

PART: Final = 200
"""How many characters of a document one row holds."""


def as_entries(documents: Iterable[Any]) -> set[str]:
    """Returns the entries that hold these documents. Each has its document's checksum, its position and its part."""
    entries = set()
    for document in documents:
        text = json.dumps(document, separators=(",", ":"), sort_keys=True)
        text = text.replace(" ", r"\u0020")  # MySQL may ignore a space at the end of a row
        for number, start in enumerate(range(0, len(text), PART)):
            entries.add(f"{_checksum(text)} {number:04} {text[start : start + PART]}")
    return entries


def from_entries(entries: Iterable[str]) -> Iterator[Any]:
    """Yields the documents whose entries are all there."""
    texts: defaultdict[str, str] = defaultdict(str)
    for entry in sorted(entries):
        checksum, _, part = entry.split(" ", 2)
        texts[checksum] += part
    return (json.loads(text) for checksum, text in texts.items() if _checksum(text) == checksum)


def _checksum(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:12]
