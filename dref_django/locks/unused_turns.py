"""Recognises a `with once(...):` that has no `as`, before its body runs.

Python doesn't tell `__enter__` whether its result is used, but the caller's next instruction does. If that is one that
we don't know, `once.py` still finds the mistake at the end of the block.
"""

from __future__ import annotations

import dis
import functools
from types import CodeType, FrameType
from typing import Final

_OF_AWAIT: Final = frozenset({"YIELD_VALUE", "RESUME", "JUMP_BACKWARD_NO_INTERRUPT", "CLEANUP_THROW", "END_SEND"})
"""The instructions with which `async with` finishes awaiting `__aenter__`."""


def discards_result(caller: FrameType) -> bool:
    """Whether `caller` throws away the result of the call that it is making."""
    return _discards_after(caller.f_code, caller.f_lasti)


@functools.lru_cache(1000)
def _discards_after(code: CodeType, offset: int) -> bool:
    for instruction in dis.get_instructions(code):
        if instruction.offset > offset and instruction.opname not in _OF_AWAIT:
            return instruction.opname == "POP_TOP"
    return False
