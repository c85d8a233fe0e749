"""Lets a batch on PostgreSQL read only its own rows, whatever plans the connection has cached."""

from django.db import migrations

from ._layout_2 import first
from ._scripts import in_place


class Migration(migrations.Migration):
    dependencies = [("dref_django", "0006_restarts")]

    # The function does what it did before, so it may stay when this migration is taken back.
    operations = [first.RunPostgresSQL(in_place("postgres_0007.sql"), migrations.RunSQL.noop)]
