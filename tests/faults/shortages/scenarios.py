"""Uses of each feature. A scenario sets up, yields, acts while a shortage may begin, yields, and checks after its end.

Work that was accepted must get done without further use, so a scenario then only waits, or asks the other process.
"""

# ruff: noqa: PLW0108 -- `elsewhere` sends a lambda's code, which a bound method lacks

import asyncio
import io
import os
import re
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from django.core.management import CommandError, call_command
from django.core.signals import request_finished, request_started
from django.template import Context, Template
from django.test import Client

import dref_django as dref
from dref_django.backends.raft.node import driver
from dref_django.core.concurrency import supervisor
from dref_django.locks.inspection import break_lock, lock_info
from dref_django.monitoring import health
from tests.support.patience import FOR_EVER, PATIENCE

from .models import Article, Product, articles_changed
from .pages import ScenarioPage
from .site import REFUSALS

SCENARIOS = {}
TTL = PATIENCE / 2
"""A lease whose release fails must expire while the test waits."""

visits = dref.Counter("visits")
notice = dref.DRef("notice", default="")
sale = dref.Flag("sale")
orders = dref.Log("orders")
revenue = dref.Series("revenue")
room = dref.Presence("room")
billing = dref.lock("billing", ttl=TTL, timeout=FOR_EVER)
exports = dref.Semaphore("exports", 1, ttl=TTL, timeout=FOR_EVER)
kept = []


def scenario(function):
    SCENARIOS[function.__name__] = function
    return function


def in_both_processes(function):
    """A scenario in which the other process is the first, so that on Raft it hosts the node."""

    def run(site):
        site.elsewhere(lambda: visits.get())
        return function(site)

    SCENARIOS[function.__name__] = run
    return run


def request():
    request_started.send(None, environ={})
    request_finished.send(None)


def threads(count):
    """Returns a pool whose threads run already, like those of a web server."""
    pool = ThreadPoolExecutor(count)
    barrier = threading.Barrier(count)
    list(pool.map(lambda _: barrier.wait(), range(count)))
    return pool


def render(text, **context):
    return Template("{% load dref %}" + text).render(Context(context))


@scenario
def first_start(site):
    yield
    site.repeat(visits.increment)
    assert site.elsewhere(lambda: visits.increment()) == 2
    yield
    assert site.repeat(visits.increment) == 3


@in_both_processes
def raft_takeover(site):
    site.elsewhere(lambda: visits.increment())
    site.repeat(visits.get)
    yield
    site.kill_other()
    site.until(lambda: site.repeat(visits.get) == 1 and dref.backends.get_backend().attach().hosts)
    yield
    assert site.repeat(visits.increment) == 2


@scenario
def raft_snapshot(site):
    driver.SNAPSHOT_REQUESTS = 10
    site.repeat(visits.get)
    yield
    site.elsewhere(lambda: [visits.increment() for _ in range(50)])
    yield
    assert site.repeat(visits.get) == 50


@in_both_processes
def burst(site):
    pool = threads(4)
    yield
    list(pool.map(site.repeat, [visits.increment] * 40))
    yield
    assert site.elsewhere(lambda: visits.get()) == 40


@in_both_processes
def async_calls(site):
    loop = asyncio.new_event_loop()
    limit = dref.Limit("api", "100/m", unavailable="allow")
    yield
    assert loop.run_until_complete(limit.atake("ann"))
    site.repeat(lambda: loop.run_until_complete(visits.aincrement()))
    yield
    assert site.elsewhere(lambda: visits.get()) == 1


@in_both_processes
def limit_that_allows(site):
    limit = dref.Limit("api", "1/d", unavailable="allow")
    yield
    assert limit.take("ann")
    yield
    site.until(lambda: not limit.take("ann"))


@in_both_processes
def flag(site):
    yield
    assert not site.repeat(lambda: sale.on({"key": "ann"}))
    site.elsewhere(lambda: sale.set(True))
    site.until(lambda: site.repeat(lambda: sale.on({"key": "ann"})))
    yield


@in_both_processes
def stream(site):
    changes = notice.changes()
    yield
    site.repeat(changes.__enter__)
    site.elsewhere(lambda: notice.set("closed"))
    assert any(change.value == "closed" for change in changes)
    yield


@in_both_processes
def notification_of_others(site):
    site.elsewhere(lambda: notice.peek())
    yield
    site.repeat(lambda: notice.set("closed"))
    site.until(lambda: site.elsewhere(lambda: notice.peek()) == "closed")
    yield


@in_both_processes
def on_change(site):
    site.repeat(visits.get)
    yield
    site.repeat(lambda: notice.on_change(lambda change: kept.append(change.value)))
    site.elsewhere(lambda: notice.set("closed"))
    site.until(lambda: kept)
    yield
    request()
    site.elsewhere(lambda: notice.set("open"))
    site.until(lambda: "open" in kept)
    assert kept == ["closed", "open"]


@in_both_processes
def on_change_at_import(site):
    exec("notice.on_change(kept.append)")  # noqa: S102 -- a module's top level
    yield
    site.repeat(request)
    site.elsewhere(lambda: notice.set("closed"))
    site.until(lambda: kept, next_use=request)
    yield


@in_both_processes
def reconnecting(site):
    notice.on_change(kept.append).started.result()
    sockets = []
    for number in os.listdir("/dev/fd"):  # noqa: PTH208
        with suppress(OSError):
            sockets.append(socket.socket(fileno=os.dup(int(number))))
    yield
    for each in sockets:
        with suppress(OSError), each:
            if each.getpeername():  # only those to the backend have one
                each.shutdown(socket.SHUT_RDWR)
    site.elsewhere(lambda: notice.set("closed"))
    site.until(lambda: kept)
    assert site.repeat(notice.get) == "closed"
    yield


@in_both_processes
def on_lost(site):
    lock = dref.lock("billing", ttl=TTL, on_lost=lambda: kept.append("lost"))
    yield
    held = site.repeat(lock.acquire)
    assert site.elsewhere(lambda: break_lock("billing"))
    site.until(lambda: kept)
    yield
    assert held.lost
    assert kept == ["lost"]


@in_both_processes
def renewal(site):
    yield
    held = site.repeat(billing.acquire)
    first = held.deadline()
    site.until(lambda: held.deadline() > first)
    yield
    held.check()
    assert site.elsewhere(lambda: break_lock("billing"))
    site.until(lambda: held.lost)


@in_both_processes
def waiter(site):
    site.elsewhere(lambda: kept.append(billing.acquire()))
    pool = threads(1)
    yield
    waiting = pool.submit(site.repeat, billing.acquire)
    site.until(lambda: site.elsewhere(lambda: lock_info("billing").waiters))
    assert not waiting.done()
    site.elsewhere(lambda: billing.release(kept.pop()))
    site.until(waiting.done)
    yield
    assert site.elsewhere(lambda: lock_info("billing").token) == waiting.result().token


@in_both_processes
def semaphore(site):
    yield
    with suppress(*REFUSALS), exports:
        pass
    yield
    site.elsewhere(lambda: kept.append(exports.acquire(PATIENCE)))


@in_both_processes
def election(site):
    candidate = dref.Election("importer", ttl=TTL, on_elected=kept.append)
    yield
    term = site.repeat(candidate.campaign)
    site.until(lambda: kept)
    yield
    assert kept == [term]


@in_both_processes
def partitions(site):
    shares = dref.Partitions("mail", 2, ttl=TTL)
    yield
    site.repeat(shares.start)
    site.until(lambda: shares.owned == {0, 1})
    yield


@in_both_processes
def once(site):
    newsletter = dref.once("newsletter", key="first")
    yield
    site.until(lambda: site.repeat(lambda: newsletter.run(lambda: kept.append("sent")) or newsletter.done()))
    yield
    assert site.elsewhere(lambda: dref.once("newsletter", key="first").done())
    assert len(kept) <= 1 + site.refused_calls  # a call raises if its success cannot be recorded


@in_both_processes
def presence(site):
    yield
    site.repeat(lambda: room.join("ann"))
    assert site.elsewhere(lambda: list(room.list())) == ["ann"]
    yield
    room.leave_soon("ann")
    site.until(lambda: site.elsewhere(lambda: room.count()) == 0)


@in_both_processes
def buffered_counter(site):
    buffered = dref.Counter("visits", flush_interval=0.5)
    yield
    for _ in range(20):
        site.repeat(buffered.increment)
    site.until(lambda: site.elsewhere(lambda: visits.get()) == 20, next_use=lambda: buffered.increment(0))
    yield


@in_both_processes
def series(site):
    yield
    site.repeat(lambda: revenue.add(5))
    site.until(lambda: site.elsewhere(lambda: revenue.total("1h")) == 5, next_use=lambda: revenue.add(0))
    yield


@in_both_processes
def consumer(site):
    orders.consumer("mailing")(lambda event: kept.append(event.value))
    site.elsewhere(lambda: bool(orders.append("first")))
    yield
    has_succeeded = command("consume", "--drain")
    yield
    site.until(lambda: has_succeeded or command("consume", "--drain"))
    assert set(kept) == {"first"}


@in_both_processes
def schedule(site):
    dref.schedule(every=1, name="report")(lambda: kept.append("ran"))
    yield
    site.repeat(dref.start_schedules)
    site.until(lambda: kept, next_use=request)
    yield


@in_both_processes
def mirror(site):
    site.elsewhere(lambda: Product.objects.create().sales.increment())
    yield
    site.repeat(request)
    site.until(lambda: site.elsewhere(lambda: Product.objects.get().sales_mirror) == 1, next_use=request)
    yield


@in_both_processes
def tracked_model(site):
    Article.objects.exists()
    yield
    site.repeat(Article.objects.create)
    site.until(lambda: site.elsewhere(lambda: articles_changed.get()), next_use=Article.objects.get().save)
    yield
    assert Article.objects.count() == 1


@in_both_processes
def rows_in_a_template(site):
    site.elsewhere(lambda: [Article.objects.create(views=views).pk for views in (4, 2)])
    text = "{% for row in rows %}{{ row.views }}{% endfor %}"
    yield
    site.until(lambda: site.repeat(lambda: render(text, rows=Article.objects.all())) == "42")
    yield


@in_both_processes
def page_with_a_value(site):
    site.elsewhere(lambda: notice.set("closed"))
    page = ScenarioPage()
    yield
    page.open(type="watch", names=["notice"])
    site.until(lambda: "closed" in page.received)
    yield


@in_both_processes
def page_with_a_log(site):
    site.elsewhere(lambda: bool(orders.append("first")))
    page = ScenarioPage()
    yield
    page.open(type="follow", logs={"orders": {"last": 1}})
    site.until(lambda: "first" in page.received)
    yield


@in_both_processes
def page_with_a_column(site):
    html = site.elsewhere(lambda: render("{% dref row.title %}", row=Article.objects.create(title="news")))
    page = ScenarioPage()
    yield
    page.open(type="watch", names=re.findall(r' name="([^"]*)"', html))
    site.until(lambda: "news" in page.received)
    yield


@in_both_processes
def poll(site):
    site.elsewhere(lambda: notice.set("closed"))
    client = Client(headers={"DRef-Refresh": "poll"})
    yield
    site.until(
        lambda: "closed" in site.repeat(lambda: client.post("/poll/", {"names": ["notice"]}, "application/json").text)
    )
    yield


@in_both_processes
def health_check(site):
    supervisor.STABLE = 3  # for how long a past failure is reported
    yield
    site.until(lambda: site.repeat(health.check).state == "READY")
    yield


@in_both_processes
def backup(site):
    site.elsewhere(lambda: visits.increment())
    yield
    has_succeeded = command("backup", "shop.dref")
    yield
    site.until(lambda: has_succeeded or command("backup", "shop.dref"))
    site.elsewhere(lambda: visits.delete())
    assert site.elsewhere(lambda: command("restore", "shop.dref") and visits.get()) == 1


def command(*arguments):
    """Runs `manage.py dref`, and returns whether it has succeeded."""
    try:
        call_command("dref", *arguments, stdout=io.StringIO())
    except (CommandError, SystemExit, *REFUSALS):
        return False
    return True
