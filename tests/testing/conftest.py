"""A small project on the disk, whose real stores hold values."""

import os
import subprocess
import sys
from contextlib import ExitStack, closing

import pytest
from django.db import connections

from dref_django.core.commands import Write
from tests.settings import SECRET_KEY
from tests.support.kinds import make

MANAGE = """
import multiprocessing, os
from django.core.management import execute_from_command_line
if __name__ == "__main__":
    multiprocessing.set_start_method(os.environ.get("WORKERS", "fork"))
    execute_from_command_line()
"""


class Project:
    def __init__(self, root, stores, databases):
        self.root = root
        self.stores = {store.params.alias: store for store in stores}
        backends = {alias: self._setting(store) for alias, store in self.stores.items()}
        self.add("conf.py", f"{SECRET_KEY = }\nDATABASES = {databases}\nDREF_BACKENDS = {backends}")
        self.add("conf.py", "INSTALLED_APPS = ['dref_django', 'shop']\nSTATIC_URL = '/static/'")
        self.add("manage.py", MANAGE)
        self.add("pytest.ini", "[pytest]\naddopts = -p no:randomly -p no:hypothesispytest -p no:asyncio --assert=plain")
        self.add("shop/__init__.py", "")
        self.add("shop/migrations/__init__.py", "")
        self.add("shop/refs.py", "from dref_django import *")
        for name in ("sold", "started"):
            self.add("shop/refs.py", f"{name} = {{each: Counter({name!r}, using=each) for each in {list(backends)}}}")

    def _setting(self, store):
        params = store.params
        setting = {"KEY_PREFIX": params.key_prefix, "TIMEOUT": params.timeout}
        if store.supports_join:
            return {**setting, "BACKEND": "postgres", "OPTIONS": {"DATABASE_ALIAS": params.alias}}
        return {**setting, "BACKEND": params.alias, "OPTIONS": params.options}

    def add(self, path, text):
        (self.root / path).parent.mkdir(exist_ok=True)
        with (self.root / path).open("a") as file:
            print(text, file=file)

    def run(self, command, **variables):
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        environment.update(variables, DJANGO_SETTINGS_MODULE="conf")
        output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        return subprocess.run([sys.executable, *command.split()], cwd=self.root, env=environment, check=False, **output)

    def contents(self):
        found = {}
        for alias, store in self.stores.items():
            with store.read_contents() as contents:
                found[alias] = {row.name: row for row in contents.rows}
        return found


@pytest.fixture
def project(request, tmp_path, own_postgres_tables, postgres_tables):
    """Its backends are "default" and "counts" in two PostgreSQL databases, "redis" and "raft". Each has sold 500."""
    stores = [make(kind, request, alias=kind) for kind in ("redis", "raft")]
    databases = {}
    for alias, ours in {"default": own_postgres_tables, "counts": postgres_tables}.items():
        stores.append(make("postgres", request, alias=alias, options={"DATABASE_ALIAS": ours}))
        databases[alias] = {**connections.settings[ours], "TEST": {}}
    with ExitStack() as stack:
        for store in stores:
            stack.enter_context(closing(store))
            store.execute([Write("sold", 500)])
        yield Project(tmp_path, stores, databases)
