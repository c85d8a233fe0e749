"""Appending and reading."""

import pickle
import re
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import pytest

from dref_django import Counter, InvalidName, InvalidValue, Log, NotFound, Position, ValueTooLarge, backends
from dref_django.core.commands import Read, Write
from dref_django.logs import catalog, writing
from dref_django.logs.pages import LogPage, open_name
from dref_django.testing import isolate
from tests.logs.conftest import GAP, entries, filled, seen
from tests.support.crowd import on_threads


@dataclass(frozen=True)
class Paid:
    order: int


@dataclass
class Shipped:
    parcel: str


def test_events_are_read_in_their_order(every_backend, call):
    log = Log("orders", type=str)
    values = [str(number) * 500 for number in range(30)]
    positions = [call(log, "append", value) for value in values]

    assert [position.number for position in positions] == list(range(1, 31))
    assert [(event.value, event.position) for event in call(log, "read")] == list(zip(values, positions, strict=True))
    assert seen(call(log, "read", after=positions[3], limit=20)) == values[4:24]
    assert seen(call(log, "read", after=str(positions[27]))) == values[28:]
    assert seen(call(log, "read", last=17)) == values[-17:]
    assert seen(call(log, "read", last=17, limit=2)) == values[-17:-15]
    assert call(log, "read", after=positions[-1]) == call(log, "read", last=0) == []
    info = call(log, "info")
    assert (info.first, info.last, info.count) == (positions[0], positions[-1], 30)
    assert info.bytes == sum(3 + len(value) + 21 for value in values)

    call(log, "trim")
    call(log, "clear")
    assert seen(call(log, "read", after=positions[-1])) == [GAP]
    assert call(log, "append", "next").number == 31
    assert catalog.stored_names() == ["orders"]
    call(log, "delete")
    assert entries("orders") == catalog.stored_names() == []


def test_writers_of_small_and_large_events_lose_and_double_nothing(every_backend):
    log, positions = Log("orders"), {}

    def write(writer):
        for number in range(15):
            positions[writer, number] = log.append([writer, number, "x" * (9000 if writer == 0 else 700)])

    on_threads(4, write)
    events = log.read()
    assert [event.position.number for event in events] == list(range(1, 61))
    assert {tuple(event.value[:2]): event.position for event in events} == positions
    for writer in range(4):
        assert [event.value[1] for event in events if event.value[0] == writer] == list(range(15))


@pytest.mark.usefixtures("clock")
class TestInMemory:
    def test_a_log_that_was_never_written_is_empty(self):
        log = Log("orders")
        info = log.info()
        assert (log.read(), info.first, info.count, info.bytes, info.changed) == ([], None, 0, 0, None)
        log.clear()
        assert entries("orders") == []
        log.append(1)
        assert seen(log.read(after=str(info.last))) == [1]

    @pytest.mark.parametrize("codec", ["msgpack", "json", "pickle"])
    def test_values_come_back_as_they_were(self, codec):
        values = [7, None, "", {"a": [1.5, True]}, -(2**63)]
        assert seen(filled(Log("any", codec=codec), values).read()) == values
        assert seen(filled(Log("typed", type=Paid, codec=codec), [Paid(7)]).read()) == [Paid(7)]

    def test_an_event_has_the_time_of_the_clock(self, clock, settings):
        log, began = Log("orders"), datetime.fromtimestamp(0, UTC) + timedelta(microseconds=clock.now())
        log.append(1)
        clock.advance(90)
        log.append(2)
        assert [event.when - began for event in log.read()] == [timedelta(0), timedelta(seconds=90)]
        assert log.info().changed == log.read()[-1].when
        settings.USE_TZ = False
        assert log.read()[0].when.tzinfo is None

    def test_small_batches_skip_no_event_of_the_open_page(self):
        log = filled(Log("orders"), "abc")
        cursor = log._cursor()
        assert [seen(log._run(cursor.fetch(2))) for _ in range(3)] == [["a", "b"], ["c"], []]

    def test_each_isolated_block_has_its_own_events(self):
        log = filled(Log("orders"), ["outer"])
        with isolate():
            assert seen(filled(log, ["inner"]).read()) == ["inner"]
        assert seen(log.read()) == ["outer"]

    def test_a_log_can_be_pickled(self):
        log = filled(Log("orders", type=Paid, keep=1), [Paid(1), Paid(2)])
        assert seen(pickle.loads(pickle.dumps(log)).read()) == [Paid(2)]  # noqa: S301

    def test_positions_are_ordered_and_travel_as_text(self):
        log = Log("zäh / {x}")
        positions = [log.append(number) for number in range(12)]
        assert sorted(set(positions)) == positions
        assert all(re.fullmatch("[0-9a-f-]+", str(each)) and Position.parse(str(each)) == each for each in positions)

    @pytest.mark.parametrize("given", ["", "7", "None", "1-zz-00", "-1-0000000000000000-00000000", 7, b"1", "9" * 9000])
    def test_what_is_no_position_is_refused(self, given):
        for method in Log("orders").read, Log("orders").follow:
            with pytest.raises(ValueError, match=r"is not a position\. Pass event\.position"):
                method(after=given)

    def test_a_position_of_another_log_is_refused(self):
        with pytest.raises(ValueError, match="belongs to another log than 'order'"):
            Log("order").read(after=Log("orders").append(1))

    @pytest.mark.parametrize(
        ("options", "said"),
        [
            ({"keep": 0}, "keep of the log 'orders' must be a whole number, 1 or more, as in keep=100_000"),
            ({"keep": "7d"}, "for an age, use ttl="),
            ({"keep": True}, "keep of"),
            ({"keep": 1.5}, "keep of"),
            ({"max_bytes": "50MB"}, "as in max_bytes=50_000_000"),
            ({"max_bytes": 50}, "1000 or more"),
            ({"ttl": 0}, "ttl of the log 'orders' must be a timedelta or a number of seconds"),
            ({"ttl": float("nan")}, "ttl of"),
        ],
    )
    def test_bad_bounds_are_refused(self, options, said):
        with pytest.raises(ValueError, match=re.escape(said)):
            Log("orders", **options)

    def test_bounds_may_come_from_the_environment(self):
        bounds = Log("orders", keep="100\n", max_bytes="5000", ttl="0.5").info().bounds
        assert str(bounds) == "keep=100, max_bytes=5000, ttl=0.5"

    def test_bad_names_and_arguments_are_refused(self):
        for name in "", "x" * 101, "a\x1fb", None:
            with pytest.raises(InvalidName):
                Log(name)
        log = Log("x" * 100)
        for options in {"limit": 0}, {"last": -1}, {"limit": "many"}, {"after": log.append(1), "last": 1}:
            with pytest.raises(ValueError, match=r"limit=100|last=50|not both"):
                log.read(**options)

    def test_a_wrong_or_too_large_event_is_refused_and_nothing_is_written(self):
        with pytest.raises(InvalidValue, match="orders"):
            Log("orders", type=Paid).append(Shipped("x"))
        with pytest.raises(ValueTooLarge, match="more than the 979 that its max_bytes allows"):
            Log("orders", max_bytes=1000).append("x" * 977)
        with pytest.raises(ValueTooLarge, match="more than the 1048442 that MAX_VALUE_SIZE allows"):
            Log("orders").append(bytes(1048442 - 4))
        assert entries("orders") == catalog.stored_names() == []

    def test_the_largest_event_makes_an_entry_of_the_largest_size(self):
        log = filled(Log("orders"), [1, *[bytes(1048442 - 5)] * 6, 2])
        assert max(row.size for row in entries("orders")) == 2**20
        assert [event.size for event in log.read()] == [1, *[1048442] * 6, 1]

    def test_an_event_that_no_longer_fits_the_type_does_not_hide_the_others(self):
        Log("orders", type=Paid).append(Paid(1))
        position = Log("orders", type=Shipped).append(Shipped("x"))
        first, second, third = filled(Log("orders", type=Paid), [Paid(3)]).read()
        with pytest.raises(InvalidValue, match=f"the event {position} of the log 'orders' cannot be read"):
            second.value  # noqa: B018
        assert (first.value, second.position, third.value) == (Paid(1), position, Paid(3))

    def test_events_outlast_a_change_of_the_codec_but_never_choose_pickle(self):
        Log("orders", type=Paid, codec="json").append(Paid(1))
        assert seen(filled(Log("orders", type=Paid), [Paid(2)]).read()) == [Paid(1), Paid(2)]
        Log("orders", codec="pickle").append(3)
        with pytest.raises(InvalidValue):
            Log("orders").read()[-1].value  # noqa: B018

    def test_a_gap_has_no_value(self):
        log = Log("orders", keep=1)
        start = log.info().last
        gap, _ = filled(log, range(3)).read(after=start)
        with pytest.raises(NotFound, match=r"events were missed\. A gap has no value"):
            gap.value  # noqa: B018

    @pytest.mark.parametrize("data", [7, b"short", bytes(200)])
    def test_a_damaged_log_says_so_and_can_be_deleted(self, data):
        log = filled(Log("orders"), ["x" * 5000] * 3)
        backends.get_backend().execute([Write(open_name("orders"), data)])
        with pytest.raises(InvalidValue, match="the log 'orders' is damaged"):
            log.read()
        with pytest.raises(InvalidValue, match="the log 'orders' is damaged"):
            log.append("x" * 9000)
        log.delete()
        assert entries("orders") == []
        assert log.append(1).number == 1

    @pytest.mark.parametrize(
        "damage",
        [
            lambda page: page.stored()[:-1] + b"\x02",
            lambda page: page._replace(oldest=0).stored(),
            lambda page: page._replace(body=page.body[:-1]).stored(),
            lambda page: page._replace(body=page.body + b"x").stored(),
        ],
        ids=["later format", "numbers", "cut", "too long"],
    )
    def test_a_page_that_is_almost_right_is_not_read(self, damage):
        log = filled(Log("orders"), ["event"])
        (reply,) = backends.get_backend().execute([Read(open_name("orders"))])
        backends.get_backend().execute([Write(open_name("orders"), damage(LogPage.of("orders", reply.data)))])
        with pytest.raises(InvalidValue, match="the log 'orders' is damaged"):
            log.read()

    def test_the_catalog_has_declared_and_stored_logs(self):
        first, second = Log("shop.declared", keep=1), Log("shop.declared", keep=2)
        filled(Log("shop.stored", type=Paid, keep=2, codec="json"), map(Paid, range(3)))
        Counter("shop.visits").increment()
        _elsewhere, _other = Log("shop.elsewhere", using="other"), Log("blog.declared")
        assert catalog.names("shop.") == ["shop.declared", "shop.stored"]
        assert seen(catalog.log_for("shop.stored").read()) == [{"order": 1}, {"order": 2}]
        assert catalog.log_for("shop.declared") is first
        del first
        assert catalog.log_for("shop.declared") is second
        assert (catalog.declaring_alias("shop.declared"), catalog.declaring_alias("shop.stored")) == ("default", None)


def test_a_log_that_is_appended_to_during_its_deletion_stays_listed(monkeypatch):
    log, scan = filled(Log("orders"), "a"), writing.scan

    def append_and_scan(*args):
        log.append("b")
        return scan(*args)

    monkeypatch.setattr(writing, "scan", append_and_scan)
    log.delete()
    assert (catalog.stored_names(), seen(log.read())) == (["orders"], ["b"])
