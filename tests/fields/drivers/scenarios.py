"""What the site in `program.py` does for each test. `proxy` stands between it and the database."""

import sys
from contextlib import closing

from django.db import Error, connection, transaction
from django.test import Client

from dref_django.live.policy import AsRendered

from .models import Note, Product, changes


class QueryingPolicy(AsRendered):
    def allows(self, user, ref_name, action):
        return not Product.objects.exists()


def unconverted_errors():
    """What Connector/Python's C extension raises from a COMMIT, also in a site without this package."""
    extension = sys.modules.get("_mysql_connector")
    return [extension.MySQLInterfaceError] if extension else []


def sell(break_commit):
    """Sells a product in a transaction whose COMMIT raises, and returns its stored state and stock."""
    product = Product.objects.create(stock=1)
    try:
        with transaction.atomic():
            product.state = "sold"
            product.stock = 0
            product.save()
            break_commit()
    except (Error, *unconverted_errors()):
        connection.close()
        stored = Product.objects.get()
        return stored.state, stored.stock.get()
    raise AssertionError("the COMMIT has succeeded")


def lose_reply_to_commit(proxy):
    return sell(proxy.drop_replies)


def refuse_commit(proxy):
    with connection.cursor() as cursor:
        cursor.execute("SET lock_wait_timeout = 1")
    with closing(connection.copy()) as backup, backup.cursor() as cursor:
        return sell(lambda: cursor.execute("FLUSH TABLES WITH READ LOCK"))


def poll():
    headers = {"DRef-Refresh": "poll"}
    return Client().post("/poll/", {"names": ["news"]}, content_type="application/json", headers=headers).status_code


def poll_before_and_during_lock(proxy):
    before = poll()
    with closing(connection.copy()) as migration, migration.cursor() as cursor:
        cursor.execute("LOCK TABLES drivers_product WRITE")
        return before, poll()


def count_labelled_writes(proxy):
    """Returns by how much an update and a deletion increment the counter of `track()`, for each kind of label."""
    from django_mysql.models import add_QuerySetMixin

    notes = add_QuerySetMixin(Note.objects.all())
    labelled = {
        "plain": notes.label("nightly"),
        "two": notes.label("nightly").label("import"),
        "stars": notes.label("import *.csv *"),
    }
    counts = {}
    for kind, rows in labelled.items():
        Note.objects.create()
        changes.set(0)
        rows.update(text="read")
        rows.delete()
        counts[kind] = changes.get()
    return counts
