"""Runs a function in a forked child."""

import os
from collections.abc import Callable


def in_child(action: Callable[[], object]) -> str:
    """What `action` does in a forked child: "ok" or the error."""
    reading, writing = os.pipe()
    pid = os.fork()
    if pid == 0:
        try:
            action()
            os.write(writing, b"ok")
        except BaseException as error:
            os.write(writing, repr(error).encode())
        finally:
            os._exit(0)
    os.close(writing)
    with os.fdopen(reading, "rb") as pipe:
        told = pipe.read().decode()
    os.waitpid(pid, 0)
    return told
