"""Processes of a project that is not under test, since stores are not guarded in test runs."""

import json
import os
from contextlib import ExitStack

import redis

from tests.support.forked import Python
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

PROGRAM = """
import io, json, logging, os, sys, time, traceback
import django
from django.conf import settings
from tests import settings as base
from tests.support.patience import FOR_EVER, PATIENCE

shared = ("SECRET_KEY", "ALLOWED_HOSTS", "MIDDLEWARE", "TEMPLATES", "STATIC_URL")
settings.configure(**{name: getattr(base, name) for name in shared}, **json.loads(os.environ["SITE"]))
django.setup()
from django.core.management import CommandError, call_command
from django.db import connection, transaction as database
from dref_django import Counter, DRefError, lock
from dref_django.backends import get_backend
from dref_django.backends.identity import gate, guard, store_id
from dref_django.monitoring import health

class Log(logging.Handler):
    def emit(self, record):
        with open(os.environ["SITE_LOG"], "a") as log:
            print(record.levelname, self.format(record), file=log)

class Router:
    def allow_migrate(self, db, app_label, **hints):
        return db == "other"

def manage(*arguments):
    out = io.StringIO()
    try:
        call_command(*arguments, stdout=out, stderr=out)
    except SystemExit as end:
        out.write(f"exit {end.code}")
    return out.getvalue()

def failure(*arguments):
    try:
        call_command(*arguments, stdout=io.StringIO(), stderr=io.StringIO())
    except CommandError as error:
        return str(error)
    return ""

def tried(function, *arguments):
    try:
        return function(*arguments)
    except DRefError as error:
        return f"{type(error).__name__}: {error}"

def reasons():
    return " ".join(health.check(timeout=PATIENCE).reasons)

def until(condition):
    deadline = time.monotonic() + PATIENCE
    while not condition() and time.monotonic() < deadline:
        time.sleep(0.01)
    return condition()

def is_lost():
    return "emptied or replaced" in str(health.check(timeout=PATIENCE).reasons)

logging.getLogger("dref_django").addHandler(Log())
guard.CHECK_TIMEOUT = PATIENCE
views = Counter("views")
for line in sys.stdin:
    *statements, expression = json.loads(line)
    try:
        exec("\\n".join(statements))
        print(json.dumps([None, eval(expression)], default=repr), flush=True)
    except Exception:
        print(json.dumps([traceback.format_exc(), None]), flush=True)
"""


def evict(server, *patterns):
    """Makes Redis evict exactly these keys, and leaves it with a policy under which it could have been any."""
    with redis.Redis.from_url(server.url) as client:
        keys = [key for pattern in patterns for key in client.keys(pattern)]
        assert keys
        for key in keys:
            client.expire(key, 3600)
        client.config_set("maxmemory-policy", "volatile-lru")
        client.config_set("maxmemory", 1)
        wait_until(lambda: not client.exists(*keys), "the eviction", PATIENCE)
        client.config_set("maxmemory", 0)
        client.config_set("maxmemory-policy", "allkeys-lru")


def command(server, *words):
    with redis.Redis.from_url(server.url) as client:
        return client.execute_command(*words)


def crash(server):
    """It comes back with its last snapshot."""
    server.kill()
    server.start()


class Process:
    def __init__(self, settings, log):
        log.touch()
        self.log = log.read_text
        self._python = Python(PROGRAM, env={**os.environ, "SITE": json.dumps(settings), "SITE_LOG": str(log)})

    def __call__(self, *lines):
        """Runs the lines there, and returns the value of the last."""
        print(json.dumps(lines), file=self._python.stdin, flush=True)
        error, value = json.loads(self._python.stdout.readline())
        assert error is None, error
        return value

    def alarms(self):
        return self.log().count("ERROR dref: The store of")

    def end(self):
        self._python.stdin.close()
        assert self._python.wait(PATIENCE) == 0
        self._python.stdout.close()


class GuardedSite(ExitStack):
    def __init__(self, folder):
        super().__init__()
        self.folder = folder
        self.sqlite = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(folder / "db.sqlite3")}
        self.settings = {"INSTALLED_APPS": ["dref_django"], "DATABASES": {"default": self.sqlite}}
        self.settings["SILENCED_SYSTEM_CHECKS"] = ["dref.E023"]  # its Redis is meant to lose values
        self._started = 0

    def use(self, backend, options, **more):
        times = {"TIMEOUT": PATIENCE, "HEARTBEAT": FOR_EVER}
        self.settings["DREF_BACKEND"] = {"BACKEND": backend, "OPTIONS": options, **times, **more}

    def start(self):
        self._started += 1
        process = Process(self.settings, self.folder / f"{self._started}.log")
        self.callback(process.end)
        return process

    def once(self, *lines):
        """Runs the lines in a process that ends afterwards, as a command does."""
        process = self.start()
        value = process(*lines)
        process.end()
        return value

    def running(self):
        """A process that has migrated the database, and has counted to 41 in a store that is remembered."""
        process = self.start()
        assert not process("manage('migrate')", "views.increment(41)", "is_lost()")
        return process
