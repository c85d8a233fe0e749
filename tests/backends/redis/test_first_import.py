"""redis-py can fail if two threads begin to import it at different modules, as the backend and django-redis do."""

import subprocess
import sys

from tests.support.examples import ROOT

PROGRAM = """
import sys
import redis

del sys.modules["redis"]  # Python drops a package that has failed, but keeps its finished modules
from dref_django.backends.redis import RedisBackend
"""


def test_backend_loads_after_a_failed_import():
    done = subprocess.run([sys.executable, "-c", PROGRAM], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
