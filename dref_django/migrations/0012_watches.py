"""Lets PostgreSQL announce only the increments that some process watches."""

from django.db import migrations

from ._layout_2 import first
from ._scripts import in_place

# Only this function is restored. The whole first script would undo the later migrations.
FIRST_EPOCH = first.script("postgres_0001.sql").partition("CREATE FUNCTION dref_epoch")[2]
DROP = f"""
CREATE OR REPLACE FUNCTION dref_epoch{FIRST_EPOCH}
DROP FUNCTION IF EXISTS dref_is_watched, dref_watch_more, dref_await_increments, dref_sweep_watches;
DROP TABLE IF EXISTS dref_watch;
"""


class Migration(migrations.Migration):
    dependencies = [("dref_django", "0011_primary_keys")]

    operations = [
        first.RunPostgresSQL(
            in_place("postgres_0012.sql"), first.script("postgres_0003_in_place.sql").format(create=DROP)
        )
    ]
