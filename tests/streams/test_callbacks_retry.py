"""Callbacks start at a later request if the backend's import has failed, as it can beside another thread's import."""

import subprocess
import sys

import pytest

BACKEND = """
import __main__

__main__.imports += 1
if __main__.imports == 1:
    raise {error}("client")
from dref_django.backends.memory import MemoryBackend
"""
PROGRAM = """
import django
from django.conf import settings
from django.core.signals import request_started

from dref_django import Counter
from dref_django.streams import callbacks

imports = 0
callbacks.RETRY = 0
settings.configure(INSTALLED_APPS=["dref_django"], DREF_BACKEND="failing_once.MemoryBackend")
django.setup()
subscription = Counter("n").on_change(print)
for _ in range(3):
    request_started.send(sender=object, environ={})
print(subscription.started is not None)
"""


@pytest.mark.parametrize(
    ("error", "starts"), [("ImportError", True), ("KeyError", True), ("ModuleNotFoundError", False)]
)
def test_start_is_retried_unless_a_package_is_missing(tmp_path, error, starts):
    (tmp_path / "failing_once.py").write_text(BACKEND.format(error=error))
    done = subprocess.run([sys.executable, "-c", PROGRAM], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.stdout.strip() == str(starts), done.stderr
    assert done.stderr.count("registered callbacks cannot be started") == 1
