"""A restore takes linear time also if PostgreSQL remembers the table as tiny."""

import time

from dref_django.backends.postgres.connections import open_connection
from dref_django.backends.postgres.statements import READS
from tests.support.patience import PATIENCE


def test_our_connections_use_the_index_of_a_tiny_table(new_store):
    connection, _ = open_connection(new_store("postgres").address, PATIENCE, time.monotonic() + PATIENCE)
    with connection:
        connection.execute("CREATE TEMPORARY TABLE tiny (LIKE dref_entry INCLUDING ALL)")
        connection.execute("INSERT INTO tiny (space, name, version) VALUES ('s', 'a', 1)")
        connection.execute("ANALYZE tiny")
        plan = connection.execute("EXPLAIN SELECT * FROM tiny WHERE space = 's' AND name = 'b'").fetchall()
    assert "Index" in str(plan)


def test_reading_several_names_looks_each_one_up(new_store):
    """A join that was planned for an empty table read all names of the project."""
    connection, _ = open_connection(new_store("postgres").address, PATIENCE, time.monotonic() + PATIENCE)
    with connection:
        connection.execute("CREATE TEMPORARY TABLE tiny (LIKE dref_entry INCLUDING ALL)")
        connection.execute("SET plan_cache_mode = force_generic_plan")
        on_tiny = READS.replace("dref_entry", "tiny").replace("dref_marks(e)", "e.ring")
        connection.execute(f"PREPARE reads AS {on_tiny}")
        plan = connection.execute("EXPLAIN EXECUTE reads('s', '{a,b}', NULL, '{0,0}', '{f,f}')").fetchall()
    (lookup,) = (line for (line,) in plan if "Index Cond" in line)
    assert "name = " in lookup
