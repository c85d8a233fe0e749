"""What differs on Windows. `tests/windows.py` runs these tests there, and most of them also run on POSIX."""

import errno
import io
import json
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from unittest import mock

import pytest
from django.core.management import call_command

from dref_django import DRef
from dref_django.backends import Params
from dref_django.backends.memory import MemoryBackend
from dref_django.backends.raft.disk.shared_folder import SharedFolder
from dref_django.backends.raft.node.host_lock import HostLock
from dref_django.backends.redis import listing, scripts
from dref_django.backups.file import replacing
from dref_django.core import event_loop
from dref_django.core.clock import clock, real_monotonic
from dref_django.core.concurrency.waker import Waker
from dref_django.core.hooks import background_session
from dref_django.core.process.posix import input_probe, wait_for_socket
from dref_django.locks.leases.renewal import LeaseRenewer
from tests.support.dead_server import DEAD_PORT
from tests.support.examples import ROOT
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

YEAR = 365 * 86_400
only_windows = pytest.mark.skipif(sys.platform != "win32", reason="is about Windows")
SERVES_A_SCRIPT = """
import mimetypes, sys, types
import django, dref_django.apps
from django.conf import settings
from django.http import HttpRequest
from django.views.static import serve

mimetypes.add_type(sys.argv[2], ".js")  # as the registry does
dref_django.apps.sys = types.SimpleNamespace(platform=sys.argv[1], modules=sys.modules)
settings.configure(INSTALLED_APPS=["dref_django"])
django.setup()
print(serve(HttpRequest(), "dref.js", "dref_django/static/dref_django")["Content-Type"])
"""


@pytest.mark.parametrize(
    ("platform", "registered", "served"),
    [
        ("win32", "text/plain", "text/javascript"),
        ("win32", "application/javascript", "application/javascript"),
        ("linux", "text/plain", "text/plain"),
    ],
)
def test_wrong_type_of_scripts_is_corrected_on_windows(platform, registered, served):
    command = [sys.executable, "-c", SERVES_A_SCRIPT, platform, registered]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.stdout.strip() == served, done.stderr


def test_clock_without_clock_gettime_is_the_fine_one():
    """Within one tick, `on_change` would treat a write as older than its registration."""
    assert real_monotonic.func is time.perf_counter


def test_backup_tries_one_name_in_a_folder_that_refuses_files(tmp_path):
    path = tmp_path / "refs.dref"
    refusing = mock.patch("os.open", side_effect=[PermissionError(errno.EACCES, "Access is denied")])
    with refusing, pytest.raises(PermissionError), replacing(path, lambda: path):
        pass


def test_date_before_1970_in_a_session_is_not_a_recent_time():
    """Windows has no local time for it."""
    assert all(moment < 0 for moment in background_session._as_timestamps("1965-03-02T00:00:00"))


def test_lua_scripts_are_the_same_in_a_clone_with_crlf(tmp_path, monkeypatch):
    for file in shutil.copytree(Path(scripts.__file__).with_name("lua"), tmp_path / "lua").iterdir():
        file.write_text(file.read_text(encoding="utf-8"), encoding="utf-8", newline="\r\n")
    monkeypatch.setattr(scripts, "__file__", str(tmp_path / "scripts.py"))
    assert scripts.Script("entries.lua").by_source == scripts.ENTRIES.by_source
    assert scripts.read_lua("slot.lua") == listing.SLOT_SCRIPT


@pytest.mark.django_db
@pytest.mark.parametrize("encoding", ["cp1252", "UTF8"])
def test_json_is_valid_utf8_in_a_code_page(encoding):
    DRef("windows.drink", default="").set("café")
    with io.TextIOWrapper(io.BytesIO(), encoding=encoding, write_through=True) as pipe:
        call_command("dref", "get", "windows.drink", "--json", stdout=pipe)
        assert "café".encode() in pipe.buffer.getvalue()
        assert json.loads(pipe.buffer.getvalue())["value"] == "café"


def test_thread_can_wait_for_longer_than_49_days():
    waker = Waker()
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(waker.wait, YEAR)
        wait_until(lambda: waker._waiting or waiting.done(), "the thread to wait", PATIENCE)
        waker.set()
        assert waiting.result()


def test_renewal_can_sleep_for_longer_than_49_days():
    with closing(MemoryBackend(Params())) as backend:
        renewer = LeaseRenewer(backend)
        renewer._called_for = clock() + YEAR
        renewer._calls.put(None)
        renewer._round()


@only_windows
def test_drive_without_locks_is_not_treated_as_another_host(tmp_path):
    refusing = mock.patch("msvcrt.locking", side_effect=OSError(errno.EINVAL, "Invalid argument"))
    with refusing, pytest.raises(SharedFolder, match="without file locks"):
        HostLock.take(tmp_path)


def test_closed_socket_has_input():
    with socket.socket() as closed:
        has_input = input_probe(closed)
    assert has_input()


def test_refused_connection_ends_the_wait():
    with socket.socket() as client:
        client.setblocking(False)
        client.connect_ex(("127.0.0.1", DEAD_PORT))
        assert wait_for_socket(client.fileno(), PATIENCE, reading=False)


@only_windows
def test_ctrl_c_ends_a_wait():
    began, timer = time.monotonic(), threading.Timer(0.3, signal.raise_signal, [signal.SIGINT])
    with pytest.raises(KeyboardInterrupt):  # noqa: PT012 -- the signal must not come before the block
        timer.start()
        Waker().wait(PATIENCE)
    assert time.monotonic() - began < PATIENCE / 2


@only_windows
def test_freezegun_moves_neither_timeouts_nor_the_background_loop():
    import freezegun  # only `tests/windows.py` and `make ecosystem` install it

    loop, began = event_loop.get_loop(), clock()
    with freezegun.freeze_time("2020-01-01"):
        assert began <= clock() <= loop.time() < began + PATIENCE
