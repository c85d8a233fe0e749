"""A program that gevent patches after it has loaded the backend. It prints how many connections Django has set up."""

import sys

import django

django.setup()

from django.db import connections  # noqa: E402
from django.db.backends.signals import connection_created  # noqa: E402

from dref_django.backends.base import Params  # noqa: E402
from dref_django.backends.postgres import PostgresBackend  # noqa: E402
from dref_django.core.commands import Read  # noqa: E402
from tests.support.patience import PATIENCE  # noqa: E402

connections.settings["pg"]["NAME"] = sys.argv[1]
params = Params(timeout=PATIENCE, options={"DATABASE_ALIAS": "pg"})
first = PostgresBackend(params)
second = PostgresBackend(params)

import gevent.monkey  # noqa: E402

gevent.monkey.patch_all()
set_up = []


def connect_meanwhile(connection, **_):
    set_up.append(connection)
    if len(set_up) == 1:
        gevent.spawn(second.execute, [Read("n")]).get()


connection_created.connect(connect_meanwhile)
first.execute([Read("n")])
print(len(set_up))
