"""A shop in this process whose store can be lost. Its `score` is the stock, and is sold out at its default."""

from contextlib import ExitStack, contextmanager

import pytest

from dref_django.backends.identity import store_id
from dref_django.backends.identity.guard import StoreMonitor
from tests.fields.shop.models import Article
from tests.management.conftest import dref
from tests.support.kinds import installed, make
from tests.support.patience import FOR_EVER

SOLD_OUT = 1
uses_databases = pytest.mark.django_db(transaction=True, available_apps=["dref_django", "tests.fields.shop"])


class OneDatabase:
    def allow_migrate(self, db, app_label, **hints):
        return db == "default"


class MonitorWithoutThread(StoreMonitor):
    """Makes commands look for a loss, which they do not in tests."""

    def is_active(self):
        return True

    def _start_check(self):
        pass


class BackupShop:
    def __init__(self, request, kind, folder):
        request.getfixturevalue("settings").DATABASE_ROUTERS = [OneDatabase()]
        self._request = request
        self._kind = kind
        self._folder = folder
        self._files = 0
        self._stores = ExitStack()
        self.backend = self._new_store()

    def _new_store(self):
        self._stores.close()
        backend = self._stores.enter_context(installed(make(self._kind, self._request, heartbeat=FOR_EVER)))
        backend.guard = MonitorWithoutThread(backend)
        return backend

    def close(self):
        self._stores.close()

    def lose_store(self):
        """Records the loss as a worker does that sees another id."""
        lost = store_id.identify(self.backend).id
        self.backend = self._new_store()
        store_id.note_replaced(self.backend, store_id.identify(self.backend).id, lost)

    def add(self, stock):
        row = Article.objects.create()
        row.score.set(stock)
        return row

    def run(self, *words):
        outcome = dref(*words)
        assert outcome.code == 0, outcome.err
        return outcome

    def flush(self):
        """Its exit code is 1 while a column is ahead."""
        return dref("mirror", "--once")

    def back_up(self):
        self._files += 1
        file = str(self._folder / f"{self._files}.dref")
        self.run("backup", file, "--allow-empty")
        return file

    def restore(self, file, how="--replace"):
        return self.run("restore", file, how)

    @contextmanager
    def interrupting(self, is_due):
        """Presses Ctrl-C at the first answer for whose commands `is_due` returns true."""
        send = self.backend.send

        def send_and_interrupt(commands, now, timeout):
            replies = send(commands, now, timeout)
            if is_due(commands):
                self.backend.send = send
                raise KeyboardInterrupt
            return replies

        self.backend.send = send_and_interrupt
        try:
            yield
        finally:
            self.backend.send = send


def columns():
    return list(Article.objects.order_by("pk").values_list("score_mirror", flat=True))


def stocks():
    return [row.score.get() for row in Article.objects.order_by("pk")]
