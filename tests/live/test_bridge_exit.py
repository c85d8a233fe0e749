"""A `GroupBridge` that waits for its turn ends with its process."""

import pytest

from tests.fields.site import ModelSite

PROGRAM = """
import atexit
from dref_django.live.mixin import GroupBridge
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

atexit._run_exitfuncs()
threads = [GroupBridge("shop.*", "shop").start() for _ in range(2)]  # at most one of them can be elected
wait_until(lambda: not all(thread.is_alive() for thread in threads), "the waiting bridge to end", PATIENCE)
"""


@pytest.mark.trial
def test_ordinary_exit_warns_of_nothing(tmp_path, redis_server):
    apps = ["django.contrib.auth", "django.contrib.contenttypes", "dref_django"]
    layers = {"default": {"BACKEND": "channels.layers.InMemoryChannelLayer"}}
    assert ModelSite(tmp_path, redis_server.url).run(PROGRAM, INSTALLED_APPS=apps, CHANNEL_LAYERS=layers) == ""
