"""The program of `test_tenant_table.py`. It tries each use for acme, beside globex, whose rows have the same keys."""

import asyncio
import pickle
import queue
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

from asgiref.sync import async_to_sync, sync_to_async
from blog.models import Member
from celery import Celery
from celery.contrib.testing.worker import start_worker
from channels.generic.http import AsyncHttpConsumer
from channels.testing import HttpCommunicator
from django import http, test
from django.contrib.auth.models import User
from django.db import connection, transaction
from django.db.models.signals import post_save
from django.template import engines
from django.urls import path
from django.utils.html import strip_tags
from django_tenants.utils import schema_context
from shop.models import Article, Order, changes

from dref_django import Flag, InvalidName, Limit, LockTimeout, Presence, fence, lock, once
from dref_django.asgi import get_asgi_application
from dref_django.fields import aprefetch_refs
from dref_django.live.policy import AsyncPolicy, Policy
from dref_django.locks.lock import Lock
from tests.live.client import TIMEOUT, Client

VALUES = {"acme": 100, "globex": 5000}
WRITTEN = 7
celery = Celery(broker="memory://", backend="cache+memory://")
celery.conf.update(task_serializer="pickle", accept_content=["pickle", "json"], worker_hijack_root_logger=False)
celery.conf.broker_transport_options = {"polling_interval": 0.01}
results, urlpatterns = queue.Queue(), []
load = partial(Article.objects.get, pk=1)
aload = sync_to_async(load)
at = partial(Article.views.at, 1)


def swap(ref):
    """Reads and writes. Like every use, it returns what it has read."""
    seen = ref.get()
    ref.set(WRITTEN)
    return seen


async def aswap(ref):
    seen = await ref.aget()
    await ref.aset(WRITTEN)
    return seen


async def by_row():
    return await aswap((await aload()).views)


async def by_key(field=Article.views):
    return await aswap(field.at(1))


def inside(schema, function, *args):
    with schema_context(schema):
        return function(*args)


def in_thread(function, *args):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *args).result()


def report(use):
    try:
        results.put(use())
    except InvalidName as error:
        results.put(error)
    return ""


async def areport(use):
    results.put(*await asyncio.gather(use(), return_exceptions=True))
    return ""


async def get(application, host):
    communicator = HttpCommunicator(application, "GET", "/", headers=[(b"host", host.encode())])
    await communicator.send_input({"type": "http.request"})
    await communicator.wait(TIMEOUT)


def request(server, use, *, streams=False, host="acme"):
    async def chunks():
        yield await areport(use)

    async def async_view(request):
        return http.StreamingHttpResponse(chunks()) if streams else http.HttpResponse(await areport(use))

    def view(request):
        return http.StreamingHttpResponse(map(report, [use])) if streams else http.HttpResponse(report(use))

    urlpatterns[:] = [path("", async_view if asyncio.iscoroutinefunction(use) else view)]
    if server == "ASGI":
        asyncio.run(get(get_asgi_application(), host))
    else:
        list(test.Client().get("/", headers={"host": host}))
    return results.get_nowait()


async def render(text, *, loader=None):
    rows = [row async for row in Article.objects.order_by("-pk")]
    if loader:
        await loader(rows)
    template = engines["django"].from_string("{% load dref %}{% if rows.0.views %}{% endif %}" + text)
    page = template.render({"rows": rows, "row": await aload()})
    return page if "public" in page else int(strip_tags(page))  # a tag must also watch the tenant's name


async def asave():
    row = await Article.objects.with_refs().aget(pk=1)
    seen = row.views.loaded
    row.views = WRITTEN
    await row.asave()
    return seen


async def create_again(create):
    seen = await (await aload()).views.aget()
    await (await aload()).adelete()
    row = Article(pk=1)
    await create(row)
    await asyncio.to_thread(row.views.increment, WRITTEN)
    return seen


def in_receiver(receiver):
    post_save.connect(receiver, Article)
    load().save()
    post_save.disconnect(receiver, Article)
    return results.get_nowait()


async def async_receiver(instance, **_):
    await areport(lambda: aswap(instance.views))


def in_callback(row):
    called = threading.Event()
    with Flag("poked").on_change(lambda change: called.is_set() or (called.set(), report(lambda: swap(row.views)))):
        while not called.wait(0.05):
            Flag("poked").toggle()
        return results.get(timeout=TIMEOUT)


def in_consumer(use):
    class Consumer(AsyncHttpConsumer):
        async def handle(self, body):
            await self.send_response(200, (await areport(use)).encode())

    asyncio.run(get(Consumer.as_asgi(), "acme"))
    return results.get_nowait()


def committed_in(schema, change):
    with schema_context(schema), transaction.atomic(), schema_context("acme"):
        change(load().views)
        return at().get()


async def on_the_loop(schema, use):
    with schema_context(schema):
        return await use()


async def beside_a_job(use):
    """The request's thread is in the other tenant meanwhile."""
    entered, done = threading.Event(), threading.Event()
    job = asyncio.create_task(sync_to_async(inside)("globex", lambda: (entered.set(), done.wait(TIMEOUT))))
    await asyncio.to_thread(entered.wait, TIMEOUT)
    try:
        return await use()
    finally:
        done.set()
        await job


async def named_before_await():
    return await aswap(inside("acme", at))


@celery.task
def task(schema, row=None):
    return inside(schema, lambda: swap(row.views if row else at()))


class Sync(Policy):
    def allows(self, user, ref_name, action):
        return ref_name == str(load().views.get()) == str(at().get())


class Async(AsyncPolicy):
    async def allows(self, user, ref_name, action):
        return ref_name == str(await (await aload()).views.aget()) == str(await at().aget())


class AsyncAlone(AsyncPolicy):
    needs_middleware = False

    async def allows(self, user, ref_name, action):
        return ref_name == str(await at().aget())


async def allowed_by(policy):
    with test.override_settings(DREF_POLICY=policy):
        async with Client(application=get_asgi_application(), host="acme", origin="http://acme") as client:
            await client.expect("hello")
            await client.say("watch", names=["0", "100", "5000"])
            while (message := await client.hear())["type"] != "watching":
                pass
            return sum(map(int, message["names"]))


def in_requests(server):
    """A use whose name begins with "read" writes nothing."""
    ask = partial(request, server)
    visit = partial(inside, "acme", async_to_sync(by_key))
    job = sync_to_async(lambda: inside("acme", asyncio.run, by_key()), thread_sensitive=False)
    return {
        "sync view": lambda: ask(lambda: swap(load().views)),
        "sync stream": lambda: ask(lambda: swap(at()), streams=True),
        "async view": lambda: ask(by_row),
        "at() in an async view": lambda: ask(by_key),
        "at() in an async stream": lambda: ask(by_key, streams=True),
        "with_refs() and asave()": lambda: ask(asave),
        "adelete() and a new row": lambda: ask(partial(create_again, Article.asave)),
        "bulk_create()": lambda: ask(partial(create_again, lambda row: Article.objects.abulk_create([row]))),
        "read in a template": lambda: ask(partial(render, "{{ row.views }}")),
        "read in a list": lambda: ask(partial(render, "{{ rows.1.views }}")),
        "read by aprefetch_refs()": lambda: ask(partial(render, "{{ rows.1.views }}", loader=aprefetch_refs)),
        "read in a tag": lambda: ask(partial(render, "{% dref row.views %}")),
        "read in a block": lambda: ask(partial(render, "{% dref_block row.views %}{{ row.views }}{% enddref_block %}")),
        "read a live column": lambda: ask(partial(render, "{% dref row.price %}")),
        "row in a thread": lambda: ask(lambda: in_thread(swap, load().views)),
        "result of at() in a thread": lambda: ask(lambda: in_thread(swap, at())),
        "at() in a thread": lambda: ask(sync_to_async(lambda: swap(at()), thread_sensitive=False)),
        "at() beside a job in another tenant": lambda: ask(partial(beside_a_job, by_key)),
        "at() of both lists beside such a job": lambda: ask(partial(beside_a_job, partial(by_key, Member.points))),
        "schema_context() on the loop": lambda: ask(partial(on_the_loop, "acme", by_key), host="globex"),
        "schema_context() around at() alone": lambda: ask(named_before_await, host="globex"),
        "row while the loop is in another tenant": lambda: ask(partial(on_the_loop, "globex", by_row)),
        "row in async_to_sync()": lambda: ask(partial(inside, "acme", async_to_sync(by_row)), host="globex"),
        "at() in a view's asyncio.run()": lambda: ask(lambda: asyncio.run(by_key())),
        "at() in a thread's asyncio.run()": lambda: ask(job, host="globex"),
        "result of at() from before the request": lambda: ask(partial(aswap, at())),
        "at() in async_to_sync()": lambda: ask(visit, host="globex"),
        "at() in a thread's async_to_sync()": lambda: ask(sync_to_async(visit, thread_sensitive=False), host="globex"),
    }


ELSEWHERE = {
    "receiver": lambda: inside("acme", in_receiver, lambda instance, **_: report(lambda: swap(instance.views))),
    "async receiver": lambda: inside("acme", in_receiver, async_receiver),
    "commit callback": lambda: committed_in("acme", lambda ref: transaction.on_commit(lambda: swap(ref))),
    "on_commit().set() in another schema": lambda: committed_in("globex", lambda ref: ref.on_commit().set(WRITTEN)),
    "Celery task": lambda: task.delay("acme").get(TIMEOUT, interval=0.01),
    "row in a Celery task": lambda: task.delay("public", inside("acme", load)).get(TIMEOUT, interval=0.01),
    "pickled row": lambda: swap(pickle.loads(pickle.dumps(inside("acme", load))).views),  # noqa: S301
    "row after its schema_context()": lambda: swap(inside("acme", load).views),
    "row in on_change()": lambda: in_callback(inside("acme", load)),
    "row in a consumer": lambda: in_consumer(partial(aswap, inside("acme", load).views)),
    "at() in a consumer": lambda: in_consumer(by_key),
    "at() in a command's async_to_sync()": lambda: inside("acme", async_to_sync(by_key)),
    "at() of both lists in a thread": lambda: inside("acme", in_thread, lambda: swap(Member.points.at(1))),
    "kept ref": lambda: (inside("globex", (ref := at()).get), inside("acme", swap, ref))[1],
    "row in another tenant": lambda: inside("globex", swap, inside("acme", load).views),
    **{f"read by the policy {p.__name__}": lambda p=p: asyncio.run(allowed_by(p)) for p in (Sync, Async, AsyncAlone)},
}


def verdict(name, use):
    for schema, value in VALUES.items():
        inside(schema, lambda value=value: [Article(pk=pk, price=value, views=value).save() for pk in (1, 2)])
    report(use)
    seen = results.get_nowait()
    connection.set_schema_to_public()
    stored = {schema: inside(schema, lambda: at().get()) for schema in VALUES}
    if isinstance(seen, InvalidName) and stored == VALUES:
        return "error"
    wanted = VALUES if name.startswith("read") else {**VALUES, "acme": WRITTEN}
    return "own" if (seen, stored) == (VALUES["acme"], wanted) else f"shared: read {seen!r}, left {stored}"


def is_free(stack, wanted, acquire):
    try:
        stack.callback(wanted.release, in_thread(acquire, wanted, 0))
    except LockTimeout:
        return False
    return True


def other_names(stack, schema, fenced):
    """Returns whether each use finds no trace of an earlier tenant. Those "by schema" are the manual's advice."""
    user = User.objects.create(pk=1)
    ran = []
    once("welcome", key=user.pk).run(ran.append, "plain")
    once("welcome", key=f"{schema}:{user.pk}").run(ran.append, "by schema")
    with fence(fenced):
        Order(pk=1).save()
    found = {
        "once()": "plain" in ran,
        "once() by schema": "by schema" in ran,
        "limit": bool(Limit("exports", "1/h").take(user)),
        "limit by schema": bool(Limit("exports", "1/h").take((schema, user))),
        "lock(row)": is_free(stack, lock(user), Lock.acquire),
        "async lock(row)": is_free(stack, lock(Order.objects.get()), async_to_sync(Lock.aacquire)),
        "presence": not Presence("article:1").list(),
        "rollout": not Flag("beta").on(user),
        "track()": changes.get() == 0,
        "fenced model": Order.objects.get().fence_token == fenced.token,
    }
    if schema == "acme":
        Presence("article:1").join("ann")
        Flag("beta").roll_out(users=[user])
        Article(pk=1).save()
    return found


def table():
    """Returns pairs of a use and its verdict."""
    with lock("older") as older, lock("newer") as newer, ExitStack() as stack:
        assert all(inside("acme", other_names, stack, "acme", newer).values())
        names = inside("globex", other_names, stack, "globex", older)
    with start_worker(celery, perform_ping_check=False):
        uses = [*in_requests("WSGI").items(), *in_requests("ASGI").items(), *ELSEWHERE.items()]
        found = [(name, verdict(name, use)) for name, use in uses]
    return found + [(name, "own" if is_apart else "shared") for name, is_apart in names.items()]
