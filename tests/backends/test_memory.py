"""A time limit that strikes within a transaction on the memory backend leaves all of it, or nothing."""

import sys
from types import FrameType
from typing import Any

from dref_django.backends import Params
from dref_django.backends.memory import MemoryBackend
from dref_django.core.commands import Add, Command, Delete, Read, Write
from dref_django.core.store import store

BEFORE, AFTER = [1, None, b"old", b"gone"], [2, 5, b"new", None]


class TimeLimit(Exception):
    """As `SoftTimeLimitExceeded`."""


def strike_at(step: int, backend: MemoryBackend, commands: list[Command]) -> bool:
    """Raises at this bytecode of the store; returns whether it took so many."""
    left = step

    def trace(frame: FrameType, event: str, argument: Any) -> Any:
        nonlocal left
        if frame.f_code.co_filename != store.__file__:
            return None
        frame.f_trace_opcodes = True
        if event == "opcode":
            left -= 1
            if left < 0:
                raise TimeLimit
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        backend.execute(commands)
    except TimeLimit:
        return True
    finally:
        sys.settrace(before)
    return False


def test_batch_that_is_struck_is_applied_whole_or_not_at_all() -> None:
    seen, step, is_struck = [], 0, True
    while is_struck:
        backend = MemoryBackend(Params())
        backend.execute([Add("a", 1), Write("c", b"old"), Write("d", b"gone")])
        is_struck = strike_at(step, backend, [Add("a", 1), Write("b", 5), Write("c", b"new"), Delete("d")])
        found = [backend.execute([Read(name)])[0].data for name in "abcd"]
        assert found in (BEFORE, AFTER), step
        seen.append(found)
        step += 1
    assert seen[0] == BEFORE
    assert seen[-1] == AFTER
    assert seen == sorted(seen, key=[BEFORE, AFTER].index), "once it is applied it stays so"
