"""Keeps workers from inserting rows on PostgreSQL while a restore has dropped the primary keys, and adds lost keys."""

from django.db import migrations

from ._layout_2 import first
from ._scripts import in_place


class Migration(migrations.Migration):
    dependencies = [("dref_django", "0010_locks")]

    # With their keys, the tables and functions work as before, so both may stay when this migration is taken back.
    operations = [
        first.RunPostgresSQL(in_place("postgres_0011_keys.sql"), migrations.RunSQL.noop),
        first.RunPostgresSQL(in_place("postgres_0011.sql"), migrations.RunSQL.noop),
    ]
