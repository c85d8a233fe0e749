"""The register of what happens at a fork, at exit and when a backend is discarded."""

import os

import pytest

from dref_django.core.process import lifecycle
from dref_django.core.process.lifecycle import Stage
from tests.support.processes import run_python

C_FORK = """
import ctypes, os
fork = ctypes.PyDLL(None).fork  # as uWSGI does it: none of Python's fork hooks runs
"""

VISITS = """
import django
from django.conf import settings
settings.configure(DREF_BACKEND="memory", INSTALLED_APPS=["dref_django"])
django.setup()
from dref_django import Counter
visits = Counter("visits")
visits.set(5)
assert visits.peek() == 5
"""


def in_forked_child(program: str, *, before: str = "") -> str:
    """What `program` prints in a child that was forked in C, after `before` ran in the parent."""
    lines = "\n".join(f"    {line}" for line in program.splitlines())
    return run_python(f"{C_FORK}{before}\nif fork() == 0:\n{lines}\n    os._exit(0)\nos.wait()\n")


@pytest.fixture
def order(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Replaces the register; the hooks of three stages write down that they ran."""
    monkeypatch.setattr(lifecycle, "_hooks", [])
    ran: list[str] = []
    for stage in (Stage.STREAMS, Stage.PROCESS, Stage.REFS):
        lifecycle.register(
            stage,
            after_fork=lambda name=stage.name: ran.append(f"fork {name}"),  # type: ignore[misc]
            at_exit=lambda name=stage.name: ran.append(f"exit {name}"),  # type: ignore[misc]
            on_discard=lambda backend, name=stage.name: ran.append(f"{backend} {name}"),  # type: ignore[misc]
        )
    return ran


class TestOrder:
    def test_after_a_fork_stages_run_upwards(self, order: list[str]) -> None:
        lifecycle._start_anew()
        assert order == ["fork PROCESS", "fork STREAMS", "fork REFS"]

    def test_at_exit_and_discard_stages_run_downwards(self, order: list[str]) -> None:
        lifecycle.discard("redis")
        assert order == ["redis REFS", "redis STREAMS", "redis PROCESS"]


class TestForkInC:
    def test_is_noticed_by_the_process_id(self) -> None:
        printed = in_forked_child(
            "print(lifecycle.current_pid() == os.getpid() != parent, flush=True)",
            before="from dref_django.core.process import lifecycle\nparent = lifecycle.current_pid()",
        )
        assert printed == "True\n"

    def test_is_noticed_by_peek(self) -> None:
        """The memory of another process is no memory of this one."""
        printed = in_forked_child("print(visits.peek(), flush=True)", before=VISITS)
        assert printed == "0\n"

    def test_without_the_wiped_page_process_ids_are_compared(self, monkeypatch: pytest.MonkeyPatch) -> None:
        mark = lifecycle._ProcessId()
        assert mark[0]
        monkeypatch.setattr(os, "getpid", lambda: -1)
        assert not mark[0]
        mark[0] = 1
        assert mark[0]
