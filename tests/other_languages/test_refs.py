"""Node and Django read and write the same refs."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from dref_django import Counter, DRef, Flag
from dref_django.backends import get_backend
from dref_django.core.commands import Read, Scan, Write
from tests.other_languages import manual
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

NAME = "visits {100%} ü"
on_redis_only = pytest.mark.parametrize("node", ["redis"], indirect=True)


def test_peek_notices_a_float_a_flag_and_a_counter(node):
    refs = [DRef("rate", default=0.5), Flag("maintenance"), Counter("visits")]
    assert [ref.peek() for ref in refs] == [0.5, False, 0]
    for ref in refs:
        with ref.changes(timeout=PATIENCE) as changes:
            next(changes)  # the subscription is complete, so only a notice can bring a change
    assert node(manual.READ_AND_WRITE) == "1 1n"
    wait_until(lambda: repr([ref.peek() for ref in refs]) == "[1.0, True, 1]", "peek() to notice", PATIENCE)


def test_node_reads_a_float_a_flag_and_a_counter(node):
    DRef("rate", default=0.5).set(0.25)
    Flag("maintenance").set(True)
    Counter("visits").increment(3)
    values = "decode(await get('rate')), decode(await get('maintenance')), await get('visits'), await get('absent')"
    assert node(f"console.log({values})") == "0.25 true 3n null"


def test_watcher_is_notified_of_an_unusual_name(node):
    with DRef(NAME, default=0.5).changes(timeout=PATIENCE) as changes:
        next(changes)
        assert node(f"await setBytes({NAME!r}, encode(0.1))") == ""
        assert next(changes).value == 0.1


@on_redis_only
def test_both_languages_count_together_and_a_watcher_sees_each_step(node):
    visits = Counter(NAME)
    with visits.changes(every=True, timeout=PATIENCE) as changes, ThreadPoolExecutor() as pool:
        next(changes)
        assert node(f"return increment({NAME!r})") == "1"
        counting = pool.submit(node, f"for (let n = 0; n < 50; n++) await increment({NAME!r})")
        for _ in range(50):
            visits.increment()
        counting.result()
        seen = [next(changes) for _ in range(101)]
    assert [(change.value, change.gap) for change in seen] == [(number, False) for number in range(1, 102)]
    assert node(f"return get({NAME!r})") == "101"
    assert [row.name for row in get_backend().execute([Scan("visits")])[0].page] == [NAME]


@on_redis_only
def test_increment_is_not_repeated_after_a_lost_reply(node):
    said = node("await client.ping(); const sum = increment('visits'); client.stream.destroy(); return sum")
    assert "max retries" in said
    assert Counter("visits").get() <= 1


def test_addition_keeps_the_time_to_live_and_all_64_bits(node):
    Counter("visits").set(2**62, ttl=FOR_EVER)
    assert node("return increment('visits', -1)") == str(2**62 - 1)
    (read,) = get_backend().execute([Read("visits")])
    assert (read.data, 0 < read.left <= FOR_EVER * 1e6) == (2**62 - 1, True)


def test_expired_or_deleted_count_starts_anew(node):
    get_backend().execute([Write("visits", 100, ttl=1)])
    assert node("return [await get('visits'), await increment('visits')]") == ",1"
    assert get_backend().execute([Read("visits")])[0].left is None
    Counter("visits").delete()
    assert node("return [await get('visits'), await increment('visits', 2)]") == ",2"
    assert Counter("visits").increment() == 3


@pytest.mark.parametrize(
    ("node", "wrong_amount", "wrong_value"),
    [("redis", "ERR not an integer", "holds no integer"), ("postgres", "invalid input", "was not changed")],
    indirect=["node"],
)
def test_values_are_set_and_wrong_additions_change_nothing(node, wrong_amount, wrong_value):
    ref = DRef("any")
    assert node("await setInteger('any', 7); return increment('any', 1.5)").startswith(wrong_amount)
    assert ref.get() == 7
    assert wrong_value in node("await setBytes('any', encode('hi')); return increment('any')")
    assert ref.get() == "hi"
