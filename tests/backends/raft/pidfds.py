"""Whether a Raft node on this machine can tell that a client's process has ended."""

import os
import re
import sys

import pytest

HAS_PIDFDS = hasattr(os, "pidfd_open") or (
    sys.platform == "linux" and [int(part) for part in re.findall(r"\d+", os.uname().release)[:2]] >= [6, 5]
)
needs_pidfds = pytest.mark.skipif(not HAS_PIDFDS, reason="needs Linux 6.5, or a Python with os.pidfd_open")
