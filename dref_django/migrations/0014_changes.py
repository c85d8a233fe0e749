"""Lets the flusher of mirrored columns find increments on PostgreSQL without a notification."""

from django.db import migrations

from ._layout_2 import first
from ._scripts import in_place

DROP = "DROP FUNCTION IF EXISTS dref_changed; DROP INDEX IF EXISTS dref_entry_changed;"


class Migration(migrations.Migration):
    dependencies = [("dref_django", "0013_grace")]

    operations = [
        first.RunPostgresSQL(
            in_place("postgres_0014.sql"), first.script("postgres_0003_in_place.sql").format(create=DROP)
        )
    ]
