"""`manage.py dref run`: processes, signals and leases are all real."""

import os
import signal
import sys
from collections.abc import Callable, Iterator
from itertools import pairwise
from pathlib import Path

import pytest

from dref_django import Election, lock
from dref_django.backends import Backend, Params
from dref_django.backends.memory import MemoryBackend
from dref_django.backends.redis import RedisBackend
from dref_django.locks.inspection import break_lock
from dref_django.management.dref.console import exits
from tests.management.conftest import dref
from tests.management.run_command import Run
from tests.support.kinds import installed, make
from tests.support.patience import PATIENCE
from tests.support.processes import children, running, wait_until
from tests.support.servers import RedisServer

ROOT = Path(__file__).parents[4]
JOB = Path(__file__).with_name("job.py")
TTL = 2.5
"""Seconds. The longer, the less a busy machine upsets: a tenth of it and some is what a watchdog may be late."""


Start = Callable[..., Run]


@pytest.fixture
def start(request: pytest.FixtureRequest) -> Iterator[Start]:
    runs: list[Run] = []

    def begin(backend: Backend, *arguments: str) -> Run:
        runs.append(Run(backend, *arguments))
        return runs[-1]

    yield begin
    for run in runs:
        run.close()


@pytest.fixture
def alone(start: Start) -> Start:
    """On memory, where nobody else is: for what concerns one process only."""
    return lambda *arguments: start(MemoryBackend(Params()), *arguments)


@pytest.fixture
def on_redis(request: pytest.FixtureRequest) -> Iterator[Backend]:
    with installed(make("redis", request)) as backend:
        yield backend


class Diary:
    """What jobs wrote: their tokens, in the order of writing."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def tokens(self) -> list[int]:
        if not self.path.exists():
            return []
        return [int(line) for line in self.path.read_text().splitlines() if line]

    def newer(self, than: int) -> int:
        """Waits for a job with a higher token and returns that."""
        wait_until(lambda: self.tokens()[-1:] > [than], f"a job after {than}", PATIENCE)
        return self.tokens()[-1]


def of(runs: list[Run]) -> Run:
    """The one that runs the command. On a busy machine a lease may run out, so that none does for a moment."""
    found: list[Run] = []

    def look() -> bool:
        found.extend(run for run in runs if run.process.poll() is None and run.command is not None)
        return bool(found)

    wait_until(look, "a command to run", PATIENCE)
    return found[0]


def test_crontab_line_of_the_docs_runs_a_quick_job_once_though_hosts_start_one_after_the_other(
    on_redis: Backend, start: Start
) -> None:
    (line,) = [
        line for line in (ROOT / "docs/reference/commandline.md").read_text().splitlines() if line.startswith("*/5 ")
    ]
    options = line.partition("dref run ")[2].partition(" -- ")[0].split()
    ends = [start(on_redis, *options, "--", "echo", "reported").ends() for _ in range(3)]
    assert [(code, out) for code, out, _ in ends] == [(0, "reported\n"), (75, ""), (75, "")]
    assert "its at_least period is not over" in ends[1][2]


@pytest.mark.trial
class TestFailOver:
    def test_killed_and_stopped_holders_never_run_beside_their_successor(
        self, served_backend: Backend, start: Start, tmp_path: Path
    ) -> None:
        diary = Diary(tmp_path / "diary")
        job = [sys.executable, "-I", "-S", str(JOB), str(diary.path), "stubborn"]
        runs = [start(served_backend, "--leader", "beat", "--ttl", f"{TTL}", "--", *job) for _ in range(3)]

        first = diary.newer(0)
        killed = of(runs)
        killed.process.kill()
        second = diary.newer(first)

        stopped = of([run for run in runs if run is not killed])
        os.kill(stopped.pid, signal.SIGSTOP)
        third = diary.newer(second)
        os.kill(stopped.pid, signal.SIGCONT)

        assert first < second < third

        def leads_for_a_while() -> bool:
            leader = Election("beat").leader()
            return leader is not None and leader.token >= third and diary.tokens().count(leader.token) > 20

        wait_until(leads_for_a_while, "the last leader's job to run for a while", PATIENCE)
        assert all(before <= after for before, after in pairwise(diary.tokens())), "two jobs ran at once"

    def test_the_stopped_one_ends_its_command_and_waits_to_lead_again(
        self, on_redis: Backend, start: Start, tmp_path: Path
    ) -> None:
        diary = Diary(tmp_path / "diary")
        job = [sys.executable, "-I", "-S", str(JOB), str(diary.path), "polite"]
        run = start(on_redis, "--leader", "beat", "--ttl", f"{TTL}", "--grace", "0.1", "--", *job)
        diary.newer(0)
        os.kill(run.pid, signal.SIGSTOP)
        command = run.command  # None if the short lease has run out before
        wait_until(lambda: command is None or not running(command), "the command to end", PATIENCE)
        first = diary.tokens()[-1]
        os.kill(run.pid, signal.SIGCONT)
        diary.newer(first)
        run.process.terminate()
        assert run.ends()[0] == 128 + signal.SIGTERM
        assert Election("beat").leader() is None


class TestLoss:
    @pytest.mark.trial
    def test_broken_lock_ends_the_command(self, on_redis: Backend, start: Start) -> None:
        run = start(on_redis, "--lock", "report", "--ttl", "12", "--grace", "0.1", "--", "sleep", "600")
        wait_until(lambda: run.command is not None, "the command", PATIENCE)
        command = run.command
        assert command is not None
        assert break_lock("report")
        code, _, err = run.ends()
        assert code == 76
        assert "'report'" in err
        assert not running(command)

    @pytest.mark.trial
    def test_broken_lock_with_a_long_ttl_ends_the_command(self, on_redis: Backend, start: Start) -> None:
        run = start(on_redis, "--lock", "report", "--ttl", "3600", "--", "sleep", "600")
        wait_until(lambda: run.command is not None, "the command", PATIENCE)
        command = run.command
        assert break_lock("report")
        assert run.ends()[0] == 76
        assert not running(command)

    def test_killed_watchdog_takes_the_command_with_it(self, alone: Start) -> None:
        run = alone("--lock", "report", "--", "sh", "-c", "sleep 600; true")
        wait_until(lambda: bool(run.command and children(run.command)), "the command's own child", PATIENCE)
        watchdog, command = run.watchdog, run.command
        assert watchdog is not None
        assert command is not None
        (grandchild,) = children(command)
        os.kill(watchdog, signal.SIGKILL)
        assert run.ends()[0] == 76
        wait_until(lambda: not running(command) and not running(grandchild), "both to end", PATIENCE)


class TestCommand:
    def test_keeps_its_exit_code_and_gets_the_token(self, alone: Start) -> None:
        code, out, _ = alone("--lock", "report", "--", "sh", "-c", "echo $DREF_TOKEN; exit 7").ends()
        assert code == 7
        assert int(out) > 0

    def test_ended_by_a_signal_of_its_own_is_told_as_a_shell_does(self, alone: Start) -> None:
        assert alone("--leader", "report", "--", "sh", "-c", "kill -USR1 $$").ends()[0] == 128 + signal.SIGUSR1

    def test_gets_the_signals(self, alone: Start) -> None:
        run = alone("--lock", "report", "--", "sh", "-c", "trap 'exit 5' TERM; echo ready; while :; do sleep .1; done")
        assert run.process.stdout is not None
        assert run.process.stdout.readline() == "ready\n"
        run.process.send_signal(signal.SIGTERM)
        assert run.ends()[0] == 5

    def test_leaves_nothing_behind_in_its_process_group(self, alone: Start) -> None:
        code, out, _ = alone("--lock", "report", "--", "sh", "-c", "sleep 600 >/dev/null 2>&1 & echo $!").ends()
        assert code == 0
        wait_until(lambda: not running(int(out)), "what it started to end", PATIENCE)

    def test_that_does_not_exist_is_code_127(self, alone: Start) -> None:
        code, _, err = alone("--lock", "report", "--", "no-such-command").ends()
        assert code == 127
        assert "no-such-command: No such file" in err


class TestLock:
    def test_taken_is_code_75_and_nothing_is_run(self, on_redis: Backend, start: Start, tmp_path: Path) -> None:
        made = tmp_path / "made"
        with lock("report"):
            code, _, err = start(on_redis, "--lock", "report", "--", "touch", str(made)).ends()
        assert code == 75
        assert "'report' was not free" in err
        assert not made.exists()

    def test_is_free_again_at_once(self, on_redis: Backend, start: Start) -> None:
        assert start(on_redis, "--lock", "report", "--", "true").ends()[0] == 0
        with lock("report", timeout=0):
            pass

    def test_who_waits_can_be_ended(self, on_redis: Backend, start: Start) -> None:
        with Election("beat").lead():
            run = start(on_redis, "--leader", "beat", "--", "true")
            wait_until(lambda: "1" in dref("locks", "--kind", "election").out.split()[-2], "it to wait", PATIENCE)
            run.process.terminate()
            assert run.ends()[0] == 128 + signal.SIGTERM


@pytest.mark.parametrize(
    "arguments", [["--lock", "a"], ["--lock", "a", "--ttl", "1", "--grace", "1", "--", "true"], ["--lock", "a", "--"]]
)
def test_senseless_arguments_are_code_2(arguments: list[str]) -> None:
    assert dref("run", *arguments).code == 2


@pytest.mark.trial
def test_exit_code_is_the_commands_when_the_lock_cannot_be_released(start: Start) -> None:
    with RedisServer(appendonly=False) as server:
        backend = RedisBackend(Params(options={"URL": server.url}))
        code, _, errors = start(backend, "--lock", "a", "--", "sh", "-c", f"kill -9 {server.pid}; exit 3").ends()
    assert code == 3
    assert "could not be released" in errors


def test_at_least_is_refused_for_a_leader(alone: Start) -> None:
    code, _, errors = alone("--leader", "a", "--at-least", "5", "--", "true").ends()
    assert code == exits.USAGE
    assert "--at-least" in errors


@pytest.mark.trial
def test_at_most_ends_a_command_that_is_stuck(alone: Start) -> None:
    code, _, errors = alone("--lock", "a", "--at-most", "3", "--", "sleep", str(PATIENCE * 10)).ends()
    assert code == exits.LOST
    assert "sleep was terminated, because it would have run for longer than --at-most" in errors


@pytest.mark.trial
@pytest.mark.parametrize("more", ["--leader a", "--lock a --at-least 6", "--lock a --grace 2"])
def test_at_most_is_refused_with_an_option_that_does_not_fit(alone: Start, more: str) -> None:
    code, _, errors = alone(*more.split(), "--at-most", "5", "--", "true").ends()
    assert code == exits.USAGE
    assert "--at-most" in errors


@pytest.mark.trial
def test_candidate_waits_through_an_outage(start: Start) -> None:
    with RedisServer(appendonly=False) as server:
        server.kill()
        run = start(
            RedisBackend(Params(timeout=2, options={"URL": server.url})), "--leader", "a", "--", "echo", "leads"
        )
        assert run.process.stderr is not None
        assert "cannot be reached" in run.process.stderr.readline()
        server.start()
        assert run.ends()[:2] == (0, "leads\n")
