"""What a schedule keeps when its function moves, when the backend loses its data, and beside an old release."""

import json
import subprocess
import sys
import threading
from collections import Counter
from contextlib import ExitStack

import pytest

from dref_django import current_run, schedule
from dref_django.schedules import declared, records, scheduler, undeclared
from dref_django.schedules.checks import check_schedules
from dref_django.schedules.declared import Schedule, schedules
from dref_django.schedules.rules import ScheduleState
from dref_django.schedules.states import KnownState, changed_times, interventions, read, state_of, write
from dref_django.testing import isolate
from tests.management.conftest import dref
from tests.releases.stores import unpack
from tests.schedules.queues import has_adopted, until
from tests.schedules.running import schedulers
from tests.schedules.trouble import YEAR, logged
from tests.support.children import Conversation
from tests.support.kinds import installed, make
from tests.support.patience import PATIENCE


def deploy(name, job=print, **options):
    declared.DECLARED.clear()
    schedule(name=name, **{"every": YEAR, **options})(job)


def is_stored_alike(*names):
    return len({state_of(Schedule(name, print)).get() for name in names}) == 1


class TestFormerName:
    def test_pause_and_times_are_kept_also_when_the_former_name_is_dropped(self, any_backend):
        deploy("jobs.charge")
        records.pause("jobs.charge", "ann")
        records.change_times("jobs.charge", "bob", "@daily")
        deploy("billing.charge", formerly="jobs.charge")
        assert (records.statuses()[0].state.paused_by, undeclared.find("default")) == ("ann", [])
        with schedulers():
            until(lambda: "billing.charge" in changed_times("default").get())
        deploy("billing.charge")
        (status,) = records.statuses()
        assert (status.state.paused_by, status.times.actor) == ("ann", "bob")

    def test_rollback_finds_what_happened_under_the_new_name(self, any_backend):
        deploy("billing.charge", formerly=["jobs.charge", "charge"])
        with schedulers():
            records.run_now("billing.charge", "ann")
            until(lambda: (last := records.statuses()[0].last) and last.ended)
        records.pause("billing.charge", "bob")
        assert is_stored_alike("billing.charge", "jobs.charge", "charge")

    @pytest.mark.parametrize("name", ["old", "new"])
    def test_claim_fails_if_a_host_that_knows_one_name_was_first(self, any_backend, name):
        both, one = KnownState(Schedule("new", print, formerly=("old",))), KnownState(Schedule(name, print))
        read([both])
        assert write({one: ScheduleState(token=5)})
        assert not write({both: ScheduleState(token=6)})
        assert both.state == ScheduleState(token=5)

    def test_name_that_another_schedule_has_is_refused(self):
        schedule(every=5, name="old")(print)
        schedule(every=5, name="new", formerly="old")(print)
        assert [message.id for message in check_schedules()] == ["dref.E092"]


def test_stored_schedule_that_nobody_declares_is_reported_until_it_is_forgotten(any_backend, caplog):
    deploy("jobs.charge")
    records.pause("jobs.charge", "ann")
    records.change_times("jobs.charge", "ann", "@daily")
    assert dref("schedules", "--forget", "jobs.charge").code == 2
    deploy("billing.charge")
    with schedulers():
        until(lambda: logged(caplog, "undeclared"))
        listed = dref("schedules")
    assert (listed.code, "'jobs.charge' (paused by ann) is stored, but not declared" in listed.err) == (0, True)
    assert dref("schedules", "--forget", "jobs.charge").code == 0
    assert "jobs.charge" not in dref("schedules").err
    deploy("jobs.charge")
    assert (records.statuses()[0].state, records.statuses()[0].times) == (ScheduleState(), None)


class TestLostStore:
    @pytest.mark.parametrize(
        "begun_anew", [ScheduleState(), ScheduleState(timetable="every 1 s")], ids=["first", "second"]
    )
    def test_pause_and_times_are_stored_again(self, any_backend, begun_anew, caplog):
        deploy("billing")
        records.pause("billing", "ann")
        records.change_times("billing", "bob", "@daily")
        state = state_of(schedules()[0])
        with schedulers() as (running,):
            until(lambda: running._known and running._known["billing"].earlier.paused_by)
            state.set(begun_anew) if begun_anew.timetable else state.delete()
            changed_times("default").delete()
            interventions("default").delete()
            until(lambda: len(logged(caplog, "restored")) == 2)
        (status,) = records.statuses()
        assert (status.state.paused_by, status.times.actor) == ("ann", "bob")

    def test_resuming_is_no_loss(self):
        with isolate():
            deploy("billing", (ran := threading.Event()).set)
            records.pause("billing", "ann")
            with schedulers() as (running,):
                until(lambda: running._known and running._known["billing"].earlier.paused_by)
                assert records.resume("billing", "ann")
                assert records.run_now("billing", "ann")
                assert ran.wait(PATIENCE)


EARLIER = """
import json, sys, threading
sys.path.insert(0, {tree!r})
import django
from django.conf import settings
settings.configure(INSTALLED_APPS=["dref_django"], DREF_BACKEND=json.loads({setting!r}))
django.setup()
import dref_django
from dref_django.schedules.scheduler import Scheduler
assert dref_django.__file__.startswith({tree!r})

@dref_django.schedule(every=1, missed="all", overlap="allow", name="jobs.charge")
def charge():
    sys.stdout.write(json.dumps(["ran", dref_django.current_run().planned.timestamp()]) + "\\n")
    sys.stdout.flush()

running = Scheduler("default", stop_within={patience})
threading.Thread(target=lambda: (sys.stdin.readline(), running.stop())).start()
running.run()
"""


@pytest.mark.trial
def test_moved_function_with_changed_times_beside_a_release_that_cannot_change_them(request, tmp_path, monkeypatch):
    """The old release, both, the new one, and back: each second runs once until the changed times count."""
    monkeypatch.setattr(scheduler, "LIVENESS_CHECK", 0.1)
    tree, ran = str(unpack("5c37b41", "package", tmp_path)), []
    options = {"every": 1, "missed": "all", "overlap": "allow", "formerly": "jobs.charge"}
    deploy("billing.charge", lambda: ran.append(current_run().planned.timestamp()), **options)

    def start_earlier():
        setting = {"BACKEND": "redis", "KEY_PREFIX": backend.params.key_prefix, "OPTIONS": dict(backend.params.options)}
        program = EARLIER.format(tree=tree, setting=json.dumps(setting), patience=PATIENCE)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        host = stack.enter_context(Conversation(subprocess.Popen([sys.executable, "-c", program], text=True, **pipes)))
        ran.extend(host.hears("ran"))
        return host

    def stop(host):
        host.tell("stop")
        ran.extend(planned for _, planned in host.rest())

    def pass_seconds(count):
        begun = records.statuses()[0].state.after
        until(lambda: (records.statuses()[0].state.after - begun).total_seconds() >= count)

    with installed(make("redis", request)) as backend, ExitStack() as stack:
        earlier = start_earlier()
        with schedulers():
            until(has_adopted)
            assert records.change_times("billing.charge", "ann", "0 0 29 2 *")
            pass_seconds(3)
            assert records.statuses()[0].times_wait
            stop(earlier)
            until(lambda: not records.statuses()[0].times_wait)
            assert records.statuses()[0].next.month == 2
        stop(start_earlier())
    assert Counter(ran) == Counter(range(int(min(ran)), int(max(ran)) + 1))
