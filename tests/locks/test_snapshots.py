"""Two copies of one process, as from a virtual machine's snapshot, do not share a lock."""

import subprocess
import sys

import pytest

from tests.support.children import ROOT
from tests.support.patience import PATIENCE

PROGRAM = """
import ctypes, os, types
from dref_django.locks.leases.lease import new_owner
backend = types.SimpleNamespace(node_id=lambda: "node")
is_original = ctypes.PyDLL(None).fork()  # like a restored snapshot, the copy runs no fork hooks
os.write(1, new_owner(backend).encode() + b" ")
if is_original:
    os.wait()
os._exit(0)
"""


@pytest.mark.posix
def test_copies_of_a_process_hold_leases_as_different_owners():
    command = [sys.executable, "-c", PROGRAM]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True, timeout=PATIENCE)
    first, second = done.stdout.split()
    assert first != second
