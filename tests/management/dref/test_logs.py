"""`manage.py dref logs`, `log` and `consumers`."""

import io
import sys
from dataclasses import dataclass
from decimal import Decimal

import pytest
from django.core.management import CommandError, call_command

from dref_django import Log, backends
from dref_django.core.commands import Write
from dref_django.logs import catalog
from dref_django.logs.consumers.testing import consume
from dref_django.logs.log import undeclared
from dref_django.logs.pages import open_name
from dref_django.management.dref import logs as command
from dref_django.management.dref.console import exits
from tests.logs.consumers.conftest import billing, deploy, state
from tests.management.conftest import dref
from tests.support.own_logs import empty_store, own_logs  # noqa: F401
from tests.support.patience import FOR_EVER, PATIENCE

pytestmark = pytest.mark.usefixtures("empty_store")

FORGERY = "\x1b[2J\n2026-01-01 forged"


@dataclass
class Paid:
    order: int
    amount: Decimal


class Terminal(io.StringIO):
    def isatty(self):
        return True


@pytest.fixture
def orders():
    return Log("orders", type=int)


def values(*arguments):
    outcome = dref("log", *arguments, "--json")
    assert outcome.code == 0, outcome.err
    return ["gap" if each["gap"] else each["value"] for each in outcome.records]


def test_lists_what_is_declared_or_stored():
    declared = Log("shop.declared", keep=5, ttl=60)
    position = undeclared("shop.stored").append(1)
    for name in ("shop.broken", "other"):
        undeclared(name).append(1)
    backends.get_backend().execute([Write(open_name("shop.broken"), b"?")])
    broken, unused, stored = dref("logs", "shop.*", "--json").records
    assert "damaged" in broken["error"]
    assert (unused["name"], unused["count"], unused["keep"], unused["ttl"]) == (declared.name, 0, 5, 60)
    assert (stored["count"], stored["first"], stored["last"]) == (1, str(position), str(position))
    assert "keep=5, ttl=60" in dref("logs").out
    assert dref("log", "shop.broken", "--delete", "--yes").code == 0
    assert not catalog.is_stored("shop.broken")


def test_prints_the_last_events_or_those_from_a_position():
    log = Log("numbers", keep=25)
    positions = [log.append(number) for number in range(30)]
    assert values("numbers") == list(range(10, 30))
    assert values("numbers", "--last", "2") == [28, 29]
    assert values("numbers", "--last", "0") == []
    assert values("numbers", "--all") == list(range(5, 30))
    assert values("numbers", "--after", str(positions[0]), "--count", "3") == ["gap", 5, 6]
    assert dref("log", "numbers", "--last", "1").out.split()[2:] == [str(positions[-1]), "29"]


def test_follows(monkeypatch):
    log, write = Log("numbers"), command.write_json
    log.append(0)

    def write_and_append(out, record):
        write(out, record)
        log.append(record["value"] + 1)

    monkeypatch.setattr(command, "write_json", write_and_append)
    assert values("numbers", "--follow", "--count", "3", "--timeout", str(PATIENCE)) == [0, 1, 2]
    waited = dref("log", "later", "--follow", "--timeout", "0")
    assert (waited.code, waited.out, "Waiting" in waited.err) == (0, "", True)


def test_appends_typed_input():
    log = Log("paid", type=Paid)
    position = dref("log", "paid", "--append", '{"order": 7, "amount": 49.90}').out.strip()
    refused = dref("log", "paid", "--append", '{"ordr": 8}')
    assert (refused.code, "Did you mean 'order'" in refused.err) == (exits.USAGE, True)
    assert [(str(each.position), each.value) for each in log.read()] == [(position, Paid(7, Decimal("49.90")))]
    assert dref("log", "notes", "--append", "12", "--text", "--new", "--json").records[0]["number"] == 1
    assert values("notes") == ["12"]


def test_stored_text_stays_text_also_where_it_does_not_fit(orders):
    undeclared("orders").append(FORGERY)
    undeclared("notes").append(FORGERY)
    for name in ("notes", "orders"):
        out = dref("log", name).out
        assert (out.count("\n"), "\x1b" in out) == (1, False)
    assert "cannot be read" in dref("log", "orders", "--json").records[0]["error"]


@pytest.mark.parametrize(("answer", "left"), [("y\n", 0), ("\n", 1)])
def test_clearing_asks_first(orders, monkeypatch, answer, left):
    orders.append(1)
    assert "--yes" in dref("log", "orders", "--clear").err
    monkeypatch.setattr(sys, "stdin", Terminal(answer))
    try:
        call_command("dref", "log", "orders", "--clear", stderr=Terminal())
    except CommandError:
        assert left
    assert orders.info().count == left


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        ("log order", exits.NO, "Did you mean 'orders'?"),
        ("log order --append 1", exits.USAGE, "Use --new to create it"),
        ("log orders --after 7", exits.USAGE, "is not a position"),
        ("log orders --after 1-0000000000000000-00000000", exits.USAGE, "another log"),
        ("log orders --clear --follow", exits.USAGE, "cannot be combined"),
        ("consumers --skip billing", exits.USAGE, "as in orders:billing"),
        ("consumers --skip order:billing", exits.USAGE, "Did you mean 'orders'?"),
        ("consumers --skip orders:biling", exits.USAGE, "Did you mean 'orders:billing'?"),
        ("consumers --skip orders:billing", exits.NO, "is not failing"),
        ("consumers --seek orders:billing soon", exits.USAGE, "is not a position"),
        ("consumers --forget orders:billing", exits.USAGE, "still declared"),
        ("consumers --discard orders:billing", exits.NO, "no such dead-lettered event"),
        ("consumers --event 7", exits.USAGE, "requires --skip"),
    ],
)
def test_says_what_is_wrong(orders, arguments, code, message):
    billing(orders)
    outcome = dref(*arguments.split())
    assert (outcome.code, message in outcome.err) == (code, True), outcome.err


def test_a_failing_event_is_shown_set_aside_retried_and_discarded(orders):
    handler = billing(orders, bad={1, 2}, backoff=FOR_EVER)
    first, second, _ = (str(orders.append(number)) for number in (1, 2, 3))
    consume(orders, raise_errors=False)
    listed = dref("consumers", "orders:", "--json")
    assert (listed.code, listed.records[0]["lag"], listed.records[0]["failure"]["position"]) == (exits.NO, 3, first)
    assert "cannot bill 1" in listed.err
    assert "FAILING, not running" in dref("consumers").out
    assert dref("consumers", "--skip", "orders:billing", "--event", second).code == exits.NO
    for _ in range(2):
        assert dref("consumers", "--skip", "orders:billing").code == 0
        consume(orders, raise_errors=False)
    assert [each["value"] for each in dref("consumers", "--aside", "orders:billing", "--json").records] == [1, 2]
    assert "cannot bill 2" in dref("consumers", "--aside", "orders:billing").out

    handler.bad.clear()
    assert dref("consumers", "--retry", "orders:billing", "--event", second).code == 0
    consume(orders)
    assert "Permanently discard 1 event" in dref("consumers", "--discard", "orders:billing").err
    assert dref("consumers", "--discard", "orders:billing", "--yes").code == 0
    assert (handler.handled, state(orders).aside, dref("consumers").code) == ([3, 2], 0, 0)


def test_a_consumer_passes_a_gap_is_moved_and_forgotten(orders):
    handler = billing(orders)
    orders.append(1)
    consume(orders)
    orders.clear()
    position = orders.append(2)
    orders.append(3)
    assert "--accept-gap orders:billing" in dref("consumers").err
    for arguments in (["--accept-gap", "orders:billing"], ["--seek", "orders:billing", str(position)]):
        assert dref("consumers", *arguments).code == 0
        consume(orders)
    assert handler.handled == [1, 2, 3, 3]
    deploy()
    assert "not declared" in dref("consumers").out
    assert dref("consumers", "--forget", "orders:billing").code == 0
    assert dref("consumers").out == "There are no consumers.\n"
