"""Keeps passwords out of error reports, which show the local variables of each frame.

Django's `sensitive_variables` is not enough: it has no effect on the debug page, and other reporters ignore it.
"""

import sys
import traceback
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def hiding_locals() -> Iterator[None]:
    """Clears the local variables from the traceback of an error that leaves the `with` block, and from its causes. Only
    the functions that the block has called are affected. Also works as a decorator."""
    seen = [sys.exception()]  # what the caller is handling is not ours to change
    try:
        yield
    except Exception as raised:
        errors: list[BaseException | None] = [raised]
        while errors:
            error = errors.pop()
            if error is not None and error not in seen:
                seen.append(error)
                traceback.clear_frames(error.__traceback__)
                errors += [error.__cause__, error.__context__]
        raise
    finally:
        seen.clear()  # else the error and this frame would keep each other alive
