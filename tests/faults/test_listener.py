"""The listener is killed, goes silent, or hints get lost on the way: every watcher ends on the truth all the same."""

from dref_django.streams.hub import FeedStatus
from tests.faults.driver import PATIENCE, Worker
from tests.faults.labs import TIMEOUT, Lab, ServerLab
from tests.support.patience import FOR_EVER
from tests.support.processes import wait_until

NAMES = ("first", "second")


def watching(lab: Lab, **settings: object) -> Worker:
    """A process with every kind of watcher on both names, through the proxy."""
    worker = lab.worker(proxied=True, **settings)
    for name in NAMES:
        worker.ask("watch", name=name)
        worker.ask("watch", name=name, every=True)
        worker.ask("on_change", name=name)
    worker.ask("watch", name="*")
    return worker


def wait_for_value(worker: Worker, name: str, value: int, *, after: int, gap: bool | None = None) -> None:
    """Until every watcher of the name has been told the value."""
    fields: dict[str, object] = {"name": name, "value": value}
    if gap is not None:
        fields["gap"] = gap
    for every in (False, True):
        worker.wait_for_event("change", "a stream to deliver", after=after, every=every, **fields)
    worker.wait_for_event("called", "the callback", after=after, **fields)


def wait_for_status(worker: Worker, status: FeedStatus) -> None:
    wait_until(lambda: worker.ask("status", name=NAMES[0]) == status, f"status {status}", PATIENCE)


def test_a_killed_listener_comes_back_and_announces_what_it_missed(lab: Lab) -> None:
    watcher, writer = watching(lab, heartbeat=FOR_EVER), lab.worker()
    assert writer.call("first", "increment") == 1
    wait_for_value(watcher, "first", 1, after=0)
    lab.proxy.refuse()  # so that it stays away while we write
    wait_for_status(watcher, FeedStatus.STALE)
    mark = watcher.mark()
    writer.call("first", "increment")
    assert writer.call("first", "increment") == 3
    lab.proxy.accept()
    wait_for_value(watcher, "first", 3, after=mark, gap=True)
    wait_for_status(watcher, FeedStatus.READY)
    mark = watcher.mark()
    writer.call("second", "increment")
    wait_for_value(watcher, "second", 1, after=mark, gap=False)
    assert not [line for line in watcher.lines("change") if line["value"] == 2], "what was missed was guessed"


def test_a_listener_ended_by_the_server_repairs_itself(lab: Lab) -> None:
    watcher, writer = watching(lab, heartbeat=FOR_EVER), lab.worker()
    for round_ in range(3):
        wait_until(lambda: lab.listeners() == 1, "the listener to be there", PATIENCE)
        wait_for_status(watcher, FeedStatus.READY)
        mark = watcher.mark()
        assert lab.kill_listeners() == 1
        watcher.wait_for_event("log", "a warning that the listener is gone", after=mark, level="WARNING")
        value = writer.call("first", "increment")
        assert value == round_ + 1
        wait_for_value(watcher, "first", value, after=mark)


def test_a_silent_listener_is_found_out_by_the_heartbeat(server_lab: ServerLab) -> None:
    watcher, writer = watching(server_lab), server_lab.worker()
    watcher.ask("time_limit", seconds=0.5)
    assert writer.call("first", "increment") == 1
    wait_for_value(watcher, "first", 1, after=0)
    mark = watcher.mark()
    assert server_lab.proxy.isolate(server_lab.listening) >= 1
    assert writer.call("first", "increment") == 2
    wait_for_value(watcher, "first", 2, after=mark)  # by the comparison of versions
    watcher.wait_for_event("log", "a warning that the listener is deaf", after=mark, level="WARNING")
    watcher.ask("time_limit", seconds=TIMEOUT)
    wait_for_status(watcher, FeedStatus.READY)
    mark = watcher.mark()
    assert writer.call("first", "increment") == 3
    wait_for_value(watcher, "first", 3, after=mark)


def test_a_black_hole_makes_watchers_stale_and_its_end_ready_again(lab: Lab) -> None:
    watcher, writer = watching(lab), lab.worker()
    watcher.ask("time_limit", seconds=0.5)
    assert writer.call("first", "increment") == 1
    wait_for_value(watcher, "first", 1, after=0)
    wait_for_status(watcher, FeedStatus.READY)
    mark = watcher.mark()
    lab.proxy.blackhole()
    wait_for_status(watcher, FeedStatus.STALE)
    writer.call("first", "increment")
    assert writer.call("first", "increment") == 3
    watcher.ask("time_limit", seconds=TIMEOUT)
    lab.proxy.heal()
    wait_for_value(watcher, "first", 3, after=mark, gap=True)
    wait_for_status(watcher, FeedStatus.READY)


def test_a_lost_hint_is_made_up_for_at_the_heartbeat(server_lab: ServerLab) -> None:
    watcher, writer = watching(server_lab), server_lab.worker()
    assert writer.call("first", "increment") == 1
    wait_for_value(watcher, "first", 1, after=0)
    mark = watcher.mark()
    server_lab.write_silently("first", 41)
    wait_for_value(watcher, "first", 41, after=mark, gap=True)
    wait_for_status(watcher, FeedStatus.READY)
    mark = watcher.mark()
    assert writer.call("first", "increment") == 42
    wait_for_value(watcher, "first", 42, after=mark)


def test_a_hint_that_follows_a_lost_one_reveals_the_hole_at_once(server_lab: ServerLab) -> None:
    watcher, writer = (
        watching(server_lab, heartbeat=FOR_EVER),
        server_lab.worker(),
    )  # no comparison helps within this test
    assert writer.call("first", "increment") == 1
    wait_for_value(watcher, "first", 1, after=0)
    mark = watcher.mark()
    server_lab.write_silently("first", 41)
    assert writer.call("first", "increment") == 42
    for every in (False, True):
        watcher.wait_for_event("change", "the true value", after=mark, name="first", value=42, every=every)
    changes = [line for line in watcher.lines("change") if line["name"] == "first" and line["value"] == 42]
    assert all(line["gap"] for line in changes if line["every"]), "41 was missed and not announced"


def test_every_change_arrives_or_is_announced_as_missed_while_the_listener_is_killed(lab: Lab) -> None:
    watcher, writer = watching(lab), lab.worker()
    writer.ask("load", name="first", way="increment")
    for _ in range(4):
        mark = watcher.mark()
        watcher.wait_for_event("called", "a change to get through", after=mark, name="first")
        wait_until(lambda: lab.kill_listeners() > 0, "a listener to kill", PATIENCE)
    assert set(writer.ask("stop", name="first")) == {"acked"}
    final = writer.call("first", "get")
    wait_for_value(watcher, "first", final, after=0)
    seen = [line for line in watcher.lines("change") if line["name"] == "first" and line["every"]]
    before = seen[0]
    for line in seen[1:]:
        assert line["gap"] or line["value"] == before["value"] + 1, f"missed in silence: {before} then {line}"
        before = line
