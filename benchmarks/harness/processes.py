"""Starts child processes, and reads the processor time and memory of processes."""

import os
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

ROOT = Path(__file__).parents[2]


def start(module: str, *arguments: str) -> subprocess.Popen[str]:
    """A process that runs this module of the benchmarks, is told lines and answers lines."""
    return subprocess.Popen(
        [sys.executable, "-m", module, *arguments],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        bufsize=1,
    )


def family_time(pids: Sequence[int]) -> float:
    """Seconds of processor time of these processes with all their threads and children, ended ones included."""
    total = 0.0
    for pid in pids:
        with suppress(OSError):  # it has ended, and its parent now has its time
            fields = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8").rpartition(")")[2].split()
            children = Path(f"/proc/{pid}/task/{pid}/children").read_text(encoding="ascii").split()
            total += time.clock_gettime(~pid << 3 | 2)  # the clock that clock_getcpuclockid(3) returns
            total += (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")
            total += family_time([int(child) for child in children])
    return total


def resident() -> int:
    """Bytes of memory that this process has."""
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
