"""The name by which a page watches a flag's result for its visitor."""

from typing import Final

PREFIX: Final = "dref.flag:"


def flag_of(name: str) -> str | None:
    """Returns the flag name in "dref.flag:<name>"; None for any other name."""
    return name[len(PREFIX) :] if name.startswith(PREFIX) and len(name) > len(PREFIX) else None
