"""The scripts of the PostgreSQL back end that follow layout 2. Each can run again at any time."""

from typing import Final

from ._layout_2 import CREATE, first

_LATER: Final = ("postgres_0006.sql", "postgres_0007.sql", "postgres_0008.sql")

EVERYTHING: Final[str] = CREATE + "".join(first.script(name) for name in _LATER)
"""Makes this release's tables and functions in the first schema of the search path. Keeps every row."""


def in_place(name: str | None = None) -> str:
    """One script, or EVERYTHING, for the schema that has the tables already."""
    return str(first.script("postgres_0003_in_place.sql").format(create=first.script(name) if name else EVERYTHING))
