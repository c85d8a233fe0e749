"""Swaps Lua and SQL files while the tests' process and its servers keep running, which is far quicker than new ones."""

import operator
import re
import secrets
import sys
from contextlib import suppress
from pathlib import Path

import psycopg
from django.db.migrations import RunSQL

from dref_django.backends.postgres.statements import _with_announcement
from dref_django.backends.redis import scripts as redis_scripts
from tests.project.mutants.scripts import FUNCTION, SQL_PROBE, bugs_of, with_bug, with_probes
from tests.support.servers import PostgresServer, Server

PROBES = -1
"""In the place of a bug's number: no bug, but a probe for each."""
LOGS = Path("server_logs").resolve()
DATABASES = "SELECT datname FROM pg_database WHERE NOT datistemplate AND datname <> 'postgres'"


class Swapper:
    """Made in the copy, before any test has run. All other methods but `restore_files` run in the tests' process."""

    def __init__(self, paths):
        self.originals = {path: path.read_text() for path in paths}
        self.texts = dict(self.originals)
        found = [(path, bug) for path in paths for bug in bugs_of(path)]
        self.bugs = dict(enumerate(found, 1))
        self.number = 0
        self.servers = []

    def restore_files(self):
        for path, text in self.originals.items():
            path.write_text(text)

    def watch_servers(self):
        """Makes all servers log into LOGS, and gives those of PostgreSQL the probe's function."""
        launch = Server._launch
        start = PostgresServer.start

        def launch_with_new_log(server):
            server._log = LOGS / secrets.token_hex()
            launch(server)

        def start_with_probe(server):
            start(server)
            if server not in self.servers:
                self.servers.append(server)
                for database in ("template1", "postgres"):
                    run(server, database, SQL_PROBE)
            return server

        PostgresServer.start = start_with_probe
        Server._launch = launch_with_new_log
        Server._log = LOGS / "not started"

    def text_for(self, path, number):
        if number == PROBES:
            bugs = {each: bug for each, (its_path, bug) in self.bugs.items() if its_path == path}
            return with_probes(self.originals[path], bugs, is_lua=path.suffix == ".lua")
        its_path, bug = self.bugs.get(number, (None, None))
        return with_bug(self.originals[path], bug) if its_path == path else self.originals[path]

    def switch_to(self, number):
        """Plants the bug with this number, or none for 0."""
        if number == self.number:
            return
        self.number = number
        statements = ["DELETE FROM dref_entry; DELETE FROM dref_lease"]  # rows of earlier tests must catch no bug
        for path, old in self.texts.items():
            new = self.text_for(path, number)
            if new == old:
                continue
            self.texts[path] = new
            path.write_text(new)  # for new processes
            if path.parent.name == "migrations":
                statements += swap_functions(old, new)
            else:
                replace_constants(old, new)
            if path.suffix == ".lua":
                reload_redis_scripts()
        for server in filter(PostgresServer.running, self.servers):
            for (database,) in run(server, "postgres", DATABASES):
                run(server, database, ";".join(statements))


def swap_functions(old_script, new_script):
    """Returns the statements that change the functions in an existing database."""
    statements = []
    for old, new in zip(FUNCTION.finditer(old_script), FUNCTION.finditer(new_script), strict=True):
        if old["body"] != new["body"]:
            replace_constants(old["body"], new["body"])
            statements.append(new[0].replace("CREATE FUNCTION", "CREATE OR REPLACE FUNCTION"))
    return statements


def run(server, database, statement):
    """Returns the statement's rows. A database without our tables, or one that only reads, stays as it is."""
    ignored = suppress(psycopg.errors.UndefinedTable, psycopg.errors.ReadOnlySqlTransaction)
    with ignored, psycopg.connect(server.url_of(database), autocommit=True) as connection:
        cursor = connection.execute(statement)
        return cursor.fetchall() if cursor.description else []
    return []


def replaced(value, old, new):
    if type(value) is str and old in value:
        return sys.intern(value.replace(old, new))  # the backend compares statements with `is`
    if type(value) is bytes:
        return value.replace(old.encode(), new.encode())
    if type(value) in (list, tuple, frozenset):
        items = [replaced(item, old, new) for item in value]
        if not all(map(operator.is_, items, value)):
            return type(value)(items)
    return value


def replace_constants(old, new):
    """Replaces the text in all constants that the package and the tests have made from it."""
    for name, module in list(sys.modules.items()):
        if not name.startswith(("dref_django.backends", "dref_django.migrations", "tests.")):
            continue
        for key, value in list(vars(module).items()):
            if key.isupper():
                setattr(module, key, replaced(value, old, new))
        if name.startswith("dref_django.migrations.0"):
            for operation in module.Migration.operations:
                if isinstance(operation, RunSQL):
                    operation.sql = replaced(operation.sql, old, new)
    _with_announcement.cache_clear()


def reload_redis_scripts():
    """Changes them in place, because backends refer to them."""
    redis_scripts.ENTRIES.__init__("entries.lua")
    redis_scripts.SHARDED_ENTRIES.__init__("entries.lua", announce="announce_sharded.lua")
    redis_scripts.LEASES.__init__("leases.lua")
    redis_scripts.TAKE.__init__("take.lua")


class LogReader:
    def __init__(self):
        self.sizes = {}

    def reached_bugs(self):
        """Returns the numbers that the probes have logged since the last call."""
        numbers = set()
        for path in LOGS.iterdir():
            with path.open("rb") as file:
                file.seek(self.sizes.get(path, 0))
                numbers.update(re.findall(rb"reached bug (\d+)", file.read()))
                self.sizes[path] = file.tell()
        return sorted(map(int, numbers))
