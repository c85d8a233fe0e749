"""Adds the PostgreSQL functions that logs and limits need."""

from django.db import migrations

from ._layout_2 import first
from ._scripts import in_place

DROP = "DROP FUNCTION IF EXISTS dref_sweep_takes, dref_take, dref_batch_with_appends, dref_append, dref_next_number;"


class Migration(migrations.Migration):
    dependencies = [("dref_django", "0007_batch_plan")]

    operations = [first.RunPostgresSQL(in_place("postgres_0008.sql"), DROP)]
