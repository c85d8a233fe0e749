"""Starts a shortage at each place where a scenario takes a thread or a descriptor. The process must recover.

The trials run a seeded sample. `THOROUGH=1` runs every place of every scenario on every set-up.
"""

import json
import os
import random
import re
import secrets
import shutil
import signal
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest
from django.db import connections

from tests.support import forked
from tests.support.effort import THOROUGH
from tests.support.kinds import options_of
from tests.support.patience import PATIENCE
from tests.support.servers import RedisSentinel, RedisServer

pytestmark = pytest.mark.trial

HEALS_AT_NEXT_USE = {
    "buffered_counter": "thread",
    "series": "thread",
    "schedule": "thread",
    "mirror": "thread",
    "tracked_model": "thread",
    "on_change_at_import": "",
}
"""For these scenarios, the places after which work waits for the next write or request: no thread could retry."""

SET_UPS = ("redis", "sentinel", "cluster", "postgres", "raft")
# The module itself can only be imported with the settings of `site.py`.
SCENARIOS = re.findall(r"^def (\w+)\(site\)", Path(__file__).with_name("scenarios.py").read_text(), re.MULTILINE)
AT_ONCE = 4
"""How many places run at the same time, which is also the sample of one scenario. They mostly wait."""


def cases():
    for name in SCENARIOS:
        set_ups = ["raft"] if name.startswith("raft") else SET_UPS
        for set_up in sample(set_ups, 1, seed=name):
            yield name, set_up


def sample(items, count, seed):
    return items if THOROUGH else random.Random(seed).sample(items, min(count, len(items)))


def sqlite(path):
    return {"ENGINE": "django.db.backends.sqlite3", "NAME": str(path), "OPTIONS": {"transaction_mode": "IMMEDIATE"}}


@pytest.fixture(scope="module")
def migrated(tmp_path_factory):
    path = tmp_path_factory.mktemp("shortages") / "site.sqlite3"
    done = forked.run(
        f"from tests.faults.shortages.site import configure\nconfigure('memory', {{'default': {sqlite(path)}}})\n"
        "from django.core.management import call_command\ncall_command('migrate', run_syncdb=True)"
    )
    assert done.returncode == 0, done.stderr
    return path


@pytest.fixture(scope="module")
def sentinel():
    with RedisServer(appendonly=False) as primary, RedisSentinel(shop=primary) as sentinel:
        yield sentinel


def settings_of(set_up, request):
    """Returns DREF_BACKEND, and the aliases of DATABASES that it needs."""
    if set_up == "raft":
        return {"BACKEND": "raft"}, {}
    if set_up == "sentinel":
        sentinels = [("127.0.0.1", request.getfixturevalue("sentinel").port)]
        return {"BACKEND": "redis", "OPTIONS": {"URL": "redis://shop/0", "SENTINELS": sentinels}}, {}
    options = options_of(set_up, request)
    if alias := options.get("DATABASE_ALIAS"):
        return {"BACKEND": "postgres", "OPTIONS": options}, {alias: connections.settings[alias]}
    return {"BACKEND": "redis", "OPTIONS": options}, {}


def run(name, place, backend, databases, migrated, timeout=1):
    """Runs the scenario in a new process, on a new store. Returns the places that it has reached."""
    is_listed = name in HEALS_AT_NEXT_USE and bool(re.search(HEALS_AT_NEXT_USE[name], place))
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        own = {"OPTIONS": {"DATA_DIR": f"{folder}/node"}, "KEY_PREFIX": secrets.token_hex(8), **backend}
        own |= {"TIMEOUT": timeout, "HEARTBEAT": 3}
        arguments = name, place, is_listed, own, {"default": sqlite(shutil.copy(migrated, folder)), **databases}
        program = f"import os\nfrom tests.faults.shortages.site import main\nos.chdir({folder!r})\nmain(*{arguments!r})"
        with forked.Python(program, env=os.environ, errors=True, start_new_session=True) as process:
            try:
                output, errors = process.communicate(3 * PATIENCE)
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
    assert process.returncode == 0, errors[-3000:]
    assert "Exception ignored" not in errors, errors[-3000:]
    places = json.loads(output)
    if places is None:
        assert timeout < PATIENCE / 4, "the outcome of a write is always unknown"
        return run(name, place, backend, databases, migrated, timeout * 4)
    return places


@pytest.mark.parametrize(("name", "set_up"), list(cases()))
def test_process_recovers(name, set_up, migrated, request, record_property):
    site = *settings_of(set_up, request), migrated
    places = sample(run(name, "", *site), AT_ONCE, seed=name)
    assert places, "the scenario takes no thread and no descriptor"
    with ThreadPoolExecutor(AT_ONCE) as pool:
        runs = {place: pool.submit(run, name, place, *site) for place in places}
    failures = [f"--- {place}\n{done.exception()}" for place, done in runs.items() if done.exception()]
    assert not failures, "\n".join(failures)
    # Threads race, so a run may not come to a place of the first run.
    record_property("reached", [place for place, done in runs.items() if place in done.result()])
    record_property("places", places)
