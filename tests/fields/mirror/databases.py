"""The databases of the flusher's tests, which need threads and row locks."""

from tests.support.on_mysql import is_on_mysql

ON_SERVER = "default" if is_on_mysql() else "pg"
"""The alias that has the rows. It is never SQLite."""
OTHER = "pg" if is_on_mysql() else "default"
