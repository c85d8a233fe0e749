"""Tells whether the demo shows a visitor as present."""


def is_here(visitor: str) -> str:
    return f"[...document.querySelectorAll('#here li')].some((name) => name.textContent === {visitor!r})"
