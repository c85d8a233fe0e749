"""A process walks the keys of a cluster once for all the prefixes that it watches."""

import asyncio
import threading
from contextlib import ExitStack

import pytest
import redis

from dref_django import watch
from dref_django.backends.redis import listing
from dref_django.backends.retry import NotSent
from dref_django.streams.hub import get_hub
from tests.support.kinds import installed, make
from tests.support.patience import FOR_EVER, PATIENCE

PREFIXES = ["shop.", "cart.", "]^-\\é{", "%[*?long."]


@pytest.fixture
def backend(request):
    with installed(make("cluster", request, heartbeat=FOR_EVER)) as made:
        yield made


@pytest.fixture
def streams(backend, write_silently):
    with ExitStack() as stack:
        yield [stack.enter_context(watch(f"{prefix}*", timeout=PATIENCE)) for prefix in PREFIXES]


@pytest.fixture
def write_silently(backend, redis_cluster):
    """Makes a name under each prefix. Its notification is lost."""

    def write(end):
        for prefix in PREFIXES:
            client.hset(backend.keys.entry(prefix + end), mapping={"v": 5, "i": 1})

    with redis.RedisCluster.from_url(redis_cluster.url) as client:
        write("first")
        yield write


def next_names(streams):
    return [next(stream).name.removeprefix(prefix) for prefix, stream in zip(PREFIXES, streams, strict=True)]


def test_prefixes_share_one_listing(backend, streams, write_silently, monkeypatch):
    assert next_names(streams) == ["first"] * 4
    write_silently("second")
    scanned, scan = [], listing.Lister._scan
    monkeypatch.setattr(listing.Lister, "_scan", lambda lister, node: scanned.append(node) or scan(lister, node))
    get_hub(backend).refresh(moved=False)
    assert next_names(streams) == ["second"] * 4
    assert len(scanned) == len(set(scanned)) == 3


async def test_prefix_in_a_group_is_listed_on_its_own(backend, write_silently):
    assert list(await backend.first_cursors(["group\x1f", *PREFIXES])) == PREFIXES


def test_listing_from_before_a_missed_change_is_not_used(backend, streams, write_silently, monkeypatch):
    assert next_names(streams) == ["first"] * 4
    first_cursors, has_missed = backend.first_cursors, threading.Event()

    async def overtaken(prefixes):
        cursors = await first_cursors(prefixes)
        if not has_missed.is_set():
            has_missed.set()
            write_silently("second")
            get_hub(backend).refresh(moved=False)
            await asyncio.sleep(0)
        return cursors

    monkeypatch.setattr(backend, "first_cursors", overtaken)
    get_hub(backend).refresh(moved=False)
    assert next_names(streams) == ["second"] * 4


def test_prefixes_are_scanned_one_by_one_if_the_shared_listing_fails(backend, streams, write_silently, monkeypatch):
    assert next_names(streams) == ["first"] * 4
    write_silently("second")

    def fail(prefixes):
        raise NotSent("a node does not answer")
        yield

    monkeypatch.setattr(backend.operations, "first_cursors", fail)
    get_hub(backend).refresh(moved=False)
    assert next_names(streams) == ["second"] * 4
