"""A process on the store in the folder `sys.argv[1]`. It prints the value of each expression that it reads."""

import sys
import threading

import django
from django.conf import settings

from dref_django import Counter, LockTimeout, backends, lock
from tests.support.patience import FOR_EVER, PATIENCE

held = []
counts = []
enough = threading.Event()


def hosts():
    return backends.get_backend().attach().hosts


def take_over():
    backends.get_backend().attach().take_over()


def take(name, timeout=PATIENCE):
    held.append(lock(name, ttl=FOR_EVER, timeout=timeout))
    try:
        return bool(held[-1].__enter__())
    except LockTimeout:
        return False


def count():
    while not enough.is_set():
        counts.append(visits.increment())


if __name__ == "__main__":
    backend = {"BACKEND": "raft", "TIMEOUT": PATIENCE}
    settings.configure(
        DEBUG=True, BASE_DIR=sys.argv[1], SECRET_KEY="known", INSTALLED_APPS=["dref_django"], DREF_BACKEND=backend
    )
    django.setup()
    visits = Counter("visits")
    counting = threading.Thread(target=count)
    for line in sys.stdin:
        print(repr(eval(line)), flush=True)  # noqa: S307
