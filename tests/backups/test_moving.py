"""`dref copy` loses nothing while old and new workers use two stores."""

import secrets
import signal

import pytest

from dref_django import Counter, DRef, Flag, backends
from dref_django.backends.contents import MARKERS
from dref_django.backends.identity import store_id
from dref_django.backups.copy import Copier
from dref_django.backups.entries import TransferRefused
from dref_django.core.commands import Add, Delete, Expire, Read, Scan, Write
from dref_django.core.names import grouped
from dref_django.exceptions import OutcomeUnknown, Unavailable
from dref_django.testing import ManualClock
from tests.backups.conftest import stored
from tests.management.conftest import dref
from tests.support.patience import PATIENCE


@pytest.fixture
def configure(settings, redis_server):
    """Sets DREF_BACKENDS to "default" and "other", both in database 1 of the cache's server."""
    settings.CACHES = {
        "default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": redis_server.url}
    }

    def alias(**more):
        return {
            "BACKEND": "redis",
            "KEY_PREFIX": secrets.token_hex(8),
            "TIMEOUT": PATIENCE,
            "OPTIONS": {"DB": 1},
            **more,
        }

    def configure(**other):
        settings.DREF_BACKEND = settings.DREF_TEST_BACKEND = None
        settings.DREF_BACKENDS = {"default": alias(), "other": alias(**other)}
        return backends.get_backend("default"), backends.get_backend("other")

    return configure


def copy(*more, source="default", target="other"):
    return dref("copy", "--from", source, "--to", target, *more)


@pytest.mark.parametrize("kind", ["postgres", "raft", "cluster"])
def test_new_counters_add_up_and_other_values_do_not(kind, new_store):
    old, new = new_store(), new_store(kind)
    stock, limit = Counter("copied-stock", default=50), DRef("copied-limit", default=0)
    copier = Copier(old, new, overwrite=True)
    copier.refresh()
    for backend, amount in ((new, 100), (old, 1)):
        for command in (Add("today", amount), Add(stock.name, amount, 50), Write(limit.name, amount)):
            backend.execute([command])
    new.execute([Write("kind", b"text")])
    old.execute([Write("kind", 7)])
    copier.refresh()
    assert stored(new) == {"today": 101, stock.name: 151, limit.name: 100, "kind": b"text"}
    assert copier.conflicts == {limit.name, "kind"}
    assert store_id.lineage(new)[1:] == store_id.lineage(old)


def test_expiry_in_the_source_takes_nothing_from_new_workers(new_store):
    clock = ManualClock()
    old, new = new_store(clock=clock), new_store(clock=clock)
    old.execute([Write("window", 50, ttl=60_000_000), Write("token", b"old", ttl=60_000_000)])
    copier = Copier(old, new)
    copier.refresh()
    clock.advance(61)
    old.execute([Add("window", 1)])
    new.execute([Add("window", 3), Write("token", b"new")])
    copier.refresh()
    assert stored(new) == {"window": 4, "token": b"new"}


def test_emptied_source_deletes_nothing(new_store):
    old, new = new_store(), new_store()
    old.execute([Write("visits", 41)])
    copier = Copier(old, new)
    copier.refresh()
    old.execute([Delete("visits"), Delete(store_id.ID)])
    with pytest.raises(TransferRefused, match="emptied"):
        copier.refresh()
    assert stored(new) == {"visits": 41}


@pytest.mark.parametrize(("kind", "error"), [(Add, Unavailable), (Expire, Unavailable), (Add, OutcomeUnknown)])
def test_nothing_is_added_twice_after_an_error(kind, error, new_store, monkeypatch):
    old, new = new_store(), new_store()
    old.execute([Write("visits", 41, ttl=3_600_000_000)])
    copier, execute = Copier(old, new), new.execute

    def failing(commands):
        if not isinstance(commands[0], kind):
            return execute(commands)
        if error is OutcomeUnknown:
            execute(commands)
        raise error("gone")

    with monkeypatch.context() as patch:
        patch.setattr(new, "execute", failing)
        with pytest.raises(error):
            copier.refresh()
    copier.refresh()
    assert stored(new) == {"visits": 41}
    assert new.execute([Read("visits")])[0].left


def test_lost_request_is_sent_again(new_store, monkeypatch):
    old, new = new_store(), new_store()
    old.execute([Write("visits", 41)])
    new.execute([Add("visits", 1)])
    copier, execute = Copier(old, new), new.execute

    def losing(commands):
        if isinstance(commands[0], Add):
            raise OutcomeUnknown("gone")
        return execute(commands)

    with monkeypatch.context() as patch:
        patch.setattr(new, "execute", losing)
        with pytest.raises(OutcomeUnknown):
            copier.refresh()
    copier.refresh()
    assert stored(new) == {"visits": 42}


@pytest.mark.parametrize("overwrite", [False, True])
@pytest.mark.parametrize("kind", ["postgres", "raft", "cluster"])
def test_second_copy_goes_on_where_the_first_is(kind, overwrite, new_store):
    old, new, job = new_store(), new_store(kind), grouped("job", "dref.once")
    old.execute([Write("orders", 5), Write("motto", b"old"), Write("gone", 1), Write(job, b"old")])
    first = Copier(old, new, overwrite=overwrite)
    first.refresh()
    for command in (Add("orders", 10), Add("today", 1), Write("motto", b"new"), Write(job, b"new")):
        new.execute([command])
    old.execute([Add("orders", 100), Add("today", 2), Delete("gone")])
    for copier in (Copier(old, new, overwrite=overwrite), first):
        copier.refresh()
        assert stored(new) == {"orders": 115, "today": 3, "motto": b"new", job: b"new"}


def test_command_goes_on_until_the_move_is_forgotten(configure):
    old, new = configure()
    old.execute([Write("orders", 5)])
    running = Copier(old, new)
    running.refresh()
    old.execute([Add("orders", 100)])
    new.execute([Add("orders", 10)])
    assert copy("--once").code == copy("--forget").code == 0
    assert not new.execute([Scan(grouped("", MARKERS))])[0].page
    assert copy("--once").code == 2
    with pytest.raises(TransferRefused, match="record of this move"):
        running.refresh()
    assert stored(new) == {"orders": 115}


@pytest.mark.parametrize("event", ["restore", "copy", "copy back"])
def test_move_does_not_go_on_after_values_were_replaced(event, configure, file):
    old, new = configure()
    old.execute([Write("orders", 5)])
    Copier(old, new).refresh()
    if event == "restore":
        assert dref("backup", str(file)).code == dref("restore", str(file), "--replace", "--using", "other").code == 0
    else:
        sides = {"source": "other", "target": "default"} if event == "copy back" else {}
        assert copy("--once", "--overwrite", **sides).code == 0
    assert "has refs already" in copy("--once").err


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_copy_outlasts_an_outage_and_ends_with_a_last_pass(number, configure, monkeypatch):
    old, new = configure()
    refresh = Copier.refresh

    def counting(copier, progress):
        changed = refresh(copier, progress)
        match old.execute([Add("visits", 1)])[0].data:
            case 2:
                raise Unavailable("gone")
            case 3:
                signal.raise_signal(number)
        return changed

    monkeypatch.setattr(Copier, "refresh", counting)
    outcome = copy("--interval", "0.1")
    assert (outcome.code, stored(new)) == (0, {"visits": 3})
    assert "holds no refs" in outcome.err
    assert "continues after this error" in outcome.err


def test_command_copies_the_rest_and_names_what_has_changed_on_both_sides(configure):
    old, new = configure()
    old.execute([Write("order", b"new")])
    Copier(old, new).refresh()
    old.execute([Write("order", b"pending"), Write("zone", b"west")])
    new.execute([Write("order", b"paid")])
    outcome = copy("--once")
    assert outcome.code == 1
    assert "'order' has changed in both backends" in outcome.err
    assert stored(new) == {"order": b"paid", "zone": b"west"}
    new.execute([Write("order", b"pending")])
    assert copy("--once").code == 0


def test_kind_of_the_default_back_end_means_its_options(configure):
    old, new = configure()
    old.execute([Write("visits", 41)])
    assert copy("--once", source="redis").code == 0
    assert stored(new) == {"visits": 41}


def test_refs_move_from_the_database_of_the_cache_into_the_configured_one(configure, new_store):
    new, _ = configure()
    new_store("redis", prefix=new.params.key_prefix).execute([Write("visits", 41)])
    assert copy("--once", source="redis", target="default").code == 0
    assert stored(new) == {"visits": 41}


def test_empty_source_is_an_error(configure):
    configure()
    outcome = copy("--once")
    assert outcome.code == 1
    assert "holds no refs" in outcome.err


def test_store_is_not_copied_into_itself(configure):
    configure()
    assert "same store" in copy("--overwrite", target="default").err


def test_another_codec_is_refused_where_it_matters(configure):
    _, new = configure(CODEC="json")
    own, flag = DRef("own codec", default="", codec="pickle"), Flag("zebra")
    own.set("text")
    Counter("visits", history=2).set(1)
    flag.set(True)
    outcome = copy("--once")
    assert (outcome.code, stored(new)) == (2, {})
    assert "'zebra' was written with CODEC 'msgpack'" in outcome.err
    flag.delete()
    assert copy("--once").out == "3 copied, 3 in all\n"
