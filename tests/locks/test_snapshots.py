"""Two copies of one process, as from a virtual machine's snapshot, share no lock and no idempotency key."""

import subprocess
import sys

import pytest

from tests.support.children import ROOT
from tests.support.patience import PATIENCE

PROGRAM = """
import ctypes, os, types
from dref_django.backends.idempotency import new_idempotency_key
from dref_django.core.process import lifecycle
from dref_django.locks.leases.lease import new_owner
backend = types.SimpleNamespace(node_id=lambda: "node")
is_original = ctypes.PyDLL(None).fork()  # like a restored snapshot, the copy runs no fork hooks
lifecycle.same_process[0] = 1  # and has the memory of the original
os.write(1, {}.encode() + b" ")
if is_original:
    os.wait()
os._exit(0)
"""


@pytest.mark.posix
@pytest.mark.parametrize("drawn", ["new_owner(backend)", "new_idempotency_key().hex()"])
def test_copies_of_a_process_draw_different_ids(drawn):
    command = [sys.executable, "-c", PROGRAM.format(drawn)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True, timeout=PATIENCE)
    first, second = done.stdout.split()
    assert first != second
