"""A project whose log handler always raises. Each scenario makes some work log, and checks that the work goes on.

    python -m tests.core.failing_handler SCENARIO DIRECTORY BACKEND

It is a process of its own, because in a test run the handler's error is raised.
"""

import asyncio
import io
import json
import logging
import os
import resource
import sys
import threading
from contextlib import suppress
from pathlib import Path

import django
import redis
from django.conf import settings
from django.core.management import call_command
from django.db import connection, models, transaction
from django.urls import path

import dref_django as dref
from dref_django.backends import get_backend
from dref_django.live.policy import Policy
from dref_django.locks.inspection import break_lock
from tests.settings import SECRET_KEY
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

logger = logging.getLogger("dref_django")
messages = []
calls = []
urlpatterns = []


class HandlerError(Exception):
    pass


class FailingHandler(logging.Handler):
    def emit(self, record):
        messages.append(record.getMessage())
        raise HandlerError


class FailingPolicy(Policy):
    def allows(self, user, ref_name, action):
        return {"public": True}[ref_name]


def break_logging():
    logger.addHandler(FailingHandler())
    logger.setLevel(logging.DEBUG)


def wait_for_log(text):
    wait_until(lambda: any(text in message for message in messages), f"a record with {text!r}", PATIENCE)


def fail_once(*_):
    calls.append(None)
    assert len(calls) > 1


def fail_once_in_transaction(*_):
    if not calls:
        transaction.set_autocommit(False)
    fail_once()


def wait_for_second_call():
    wait_until(lambda: len(calls) > 1, "a second call", PATIENCE)


def raises(error, function, *args):
    try:
        function(*args)
    except error:
        return True
    return False


def table(name, **fields):
    meta = type("Meta", (), {"app_label": "auth"})
    model = type(name, (models.Model,), {"__module__": __name__, "Meta": meta, **fields})
    with connection.schema_editor() as editor:
        editor.create_model(model)
    return model


# --- background work ----------------------------------------------------------------------------------------------


def lost_lock():
    told = threading.Event()
    held = dref.lock("billing", ttl=FOR_EVER, on_lost=told.set).acquire()
    with suppress(HandlerError):  # this scenario is about the holder
        break_lock("billing")
    get_backend().on_doubt()  # renews now
    assert told.wait(PATIENCE)
    assert held.lost.is_set()


def renewal():
    """The renewal thread releases a lock whose handle is gone, and warns of it."""
    dref.lock("first", ttl=FOR_EVER).acquire()
    wait_for_log("first")
    dref.lock("second", ttl=FOR_EVER).acquire()
    with dref.lock("second", timeout=PATIENCE):
        pass


def election():
    elected = threading.Event()
    with dref.Election("importer", on_elected=lambda _: elected.set()).lead():
        assert elected.wait(PATIENCE)


def callback(job=fail_once):
    visits = dref.Counter("visits")
    visits.on_change(job)
    wait_until(lambda: visits.increment() and len(calls) > 1, "a second call", PATIENCE)


def schedule(job=fail_once):
    for name in ("first", "second"):
        dref.schedule(every=1, name=name)(job)
    dref.start_schedules(threads=1)
    wait_for_second_call()


def consumer():
    orders = dref.Log("orders", keep=10)
    orders.consumer("billing", tries=1)(fail_once)
    orders.append(1)
    orders.append(2)
    call_command("dref", "consume", "--drain", stdout=io.StringIO())
    assert len(calls) == 2


def partitions(job=fail_once):
    dref.Partitions("mail", 1, on_gained=job).start()
    wait_for_second_call()


def partitions_after_sys_exit():
    def leave(*_):
        calls.append(None)
        sys.exit()

    partitions(leave)


def jobs_that_leave_a_transaction_open():
    for work in (callback, schedule):
        calls.clear()
        work(fail_once_in_transaction)


def buffered_counter():
    dref.DRef("text", "").set("not a number")
    dref.Counter("text", flush_interval=0.01).increment()
    wait_for_log("text")
    dref.Counter("views", flush_interval=0.01).increment()
    wait_until(dref.Counter("views").get, "the flush", PATIENCE)


def mirrors():
    from dref_django.fields import start_mirrors
    from dref_django.fields.mirror.flusher import Flusher

    model = table("Product", sales=dref.DRefCounterField(mirror=True))
    product = model.objects.create()
    start_mirrors(lag=0.1)
    product.sales.increment()
    wait_until(model.objects.filter(sales_mirror=1).exists, "the first flush", PATIENCE)
    with suppress(HandlerError):  # this scenario is about the flusher
        break_lock(Flusher("default").lock_name)
    get_backend().on_doubt()
    wait_for_log("the flusher lost the lock")
    product.sales.increment()
    wait_until(model.objects.filter(sales_mirror=2).exists, "the next flush", PATIENCE)


def metrics():
    from dref_django.monitoring import workers

    workers.INTERVAL = 0.01
    directory = Path(os.environ["PROMETHEUS_MULTIPROC_DIR"])
    dref.Counter("visits").increment()
    directory.rename(directory.with_name("moved"))
    wait_for_log("publishing metrics failed")
    directory.mkdir()
    wait_until(lambda: list(directory.glob("*.prom")), "the next file", PATIENCE)


def event_stream():
    from django.test import AsyncClient

    from dref_django.live import sse

    urlpatterns.append(path("events/", sse.events))

    async def visit():
        refused = await AsyncClient().get("/events/?name=public", headers={"Origin": "https://other.example"})
        assert refused.status_code == 403
        response = await AsyncClient().get("/events/?name=secret&name=public")
        await dref.DRef("public", "").aset("good news")
        stream = response.streaming_content
        while b"good news" not in await anext(stream):
            pass

    asyncio.run(asyncio.wait_for(visit(), PATIENCE))


def listener():
    dref.Counter("visits").on_change(lambda change: calls.append(change.value))
    writer = dref.Counter("visits", using="peer")
    wait_until(lambda: writer.increment() and calls, "the first change", PATIENCE)
    with redis.from_url(get_backend().params.options["URL"]) as client:
        client.client_kill_filter(_type="pubsub")
    wait_for_log("reconnected")
    value = writer.increment()
    wait_until(lambda: value in calls, "the next change", PATIENCE)


def failed_flush_at_exit():
    calls.append(dref.lock("import", ttl=FOR_EVER).acquire())
    dref.DRef("text", "").set("not a number")
    for name in ("text", "views"):
        dref.Counter(name, flush_interval=FOR_EVER).increment()


def full_disk():
    visits = dref.Counter("visits")
    visits.increment()
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    messages.clear()
    resource.setrlimit(resource.RLIMIT_FSIZE, (1, limits[1]))
    threading.Thread(target=raises, args=[dref.DRefError, visits.increment], daemon=True).start()
    wait_for_log("disk")
    resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    wait_until(lambda: not raises(dref.DRefError, visits.increment), "a write", PATIENCE)


# --- the caller's thread ------------------------------------------------------------------------------------------


def fallbacks():
    assert dref.Limit("logins", "1/m", unavailable="allow").take()
    assert dref.Counter("visits", 7, unavailable="default").peek() == 7


def failing_filter():
    logger.addFilter(FailingHandler().emit)
    logger.warning("news")


def closed_stderr():
    logger.warning("printed")
    sys.stderr.close()
    logger.warning("not printed")


def transactions():
    connection.ensure_connection()
    logger.warning("outside")
    with transaction.atomic():
        assert raises(HandlerError, logger.warning, "inside")
    transaction.set_autocommit(False)
    assert raises(HandlerError, logger.warning, "before a manual commit")


def main(scenario, directory, backend):
    if scenario == "metrics":
        os.environ["PROMETHEUS_MULTIPROC_DIR"] = f"{directory}/metrics"
        Path(directory, "metrics").mkdir()
    aliases = ["default", "peer"] if scenario == "listener" else ["default"]
    options = {"transaction_mode": "IMMEDIATE", "timeout": PATIENCE}
    settings.configure(
        SECRET_KEY=SECRET_KEY,
        ALLOWED_HOSTS=["testserver"],
        INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "dref_django"],
        ROOT_URLCONF=__name__,
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{directory}/db", "OPTIONS": options}},
        DREF_BACKENDS=dict.fromkeys(aliases, json.loads(backend)),
        DREF_METRICS=scenario == "metrics",
        DREF_POLICY=f"{__name__}.FailingPolicy",
    )
    django.setup()
    break_logging()
    globals()[scenario]()


if __name__ == "__main__":
    main(*sys.argv[1:])
