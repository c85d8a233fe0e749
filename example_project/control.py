"""Carries requests to stop, kill or start a process from the terminal and the Cluster page to the demo's launcher.

A request is an empty file in a folder that only the launcher's user can open, so the launcher needs no port.
"""

import signal
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

ACTIONS: Final = ("stop", "kill", "start")


def ask(folder: Path, action: str, port: str) -> None:
    (folder / f"{time.time_ns()}-{action}-{port}").touch()


def take(folder: Path) -> list[tuple[str, int]]:
    """Returns the waiting actions and their ports, oldest first, and removes them."""
    asked = []
    for file in sorted(folder.iterdir()):
        _, action, port = file.name.split("-")
        asked.append((action, int(port)))
        file.unlink()
    return asked


def read_terminal(folder: Path, ports: list[str]) -> None:
    """Passes on lines such as "kill 8001", until the input ends."""
    if sys.platform != "win32":  # else reading would suspend a demo that runs in the background
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTTIN])
    # Not sys.stdin: Python cannot exit cleanly while a thread waits in a buffered read.
    with suppress(OSError), open(0, "rb", buffering=0, closefd=False) as terminal:
        for line in terminal:
            match line.decode(errors="replace").split():
                case [action, port] if action in ACTIONS and port in ports:
                    ask(folder, action, port)
                case [_, *_]:
                    print(f"  Type stop, kill or start, and a port: {', '.join(ports)}.", flush=True)
