"""redis-py fails if two threads begin to import it at different modules, as the backend and django-redis do."""

import json
import subprocess
import sys

import pytest

from tests.support.examples import ROOT

SITE = """
import json
import sys
from concurrent.futures import ThreadPoolExecutor

import django
from django.conf import settings
from django.core.signals import request_started

settings.configure(INSTALLED_APPS=["dref_django"], **json.loads(sys.argv[1]))
django.setup()

def request(_=None):
    request_started.send(sender=object, environ={})
    return hasattr(sys.modules.get("redis"), "Sentinel")
"""


def printed(code, **settings):
    command = [sys.executable, "-c", SITE + code, json.dumps(settings)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


@pytest.mark.parametrize(
    "settings",
    [
        {"DREF_BACKEND": "redis"},
        {"DREF_BACKEND": "unix:///nowhere/server.sock"},
        {"DREF_BACKENDS": {"default": "memory", "other": {"BACKEND": "Valkey"}}},
    ],
)
def test_all_first_requests_wait_for_the_import(settings):
    assert printed("print(all(ThreadPoolExecutor(4).map(request, range(4))))", **settings) == "True"


def test_start_does_not_import_it():
    assert printed("print('redis' in sys.modules)", DREF_BACKEND="redis") == "False"


def test_request_does_not_import_it_for_another_backend():
    assert printed("print(request())", DREF_BACKEND="memory://?key_prefix=redis") == "False"


def test_request_works_if_it_is_not_installed():
    assert printed("sys.modules['redis'] = None; print(request())", DREF_BACKEND="redis") == "False"


def test_backend_loads_after_a_failed_import():
    code = (
        "import redis\n"
        "del sys.modules['redis']\n"  # Python drops a package that has failed, but keeps its finished modules
        "from dref_django.backends.redis import RedisBackend\n"
        "print(RedisBackend.__name__)"
    )
    assert printed(code, DREF_BACKEND="redis") == "RedisBackend"
