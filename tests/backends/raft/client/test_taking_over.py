"""`dref node` takes the node over from the process that hosts it, and keeps it."""

import os
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from dref_django.backends import Params
from dref_django.backends.raft.backend import RaftBackend
from dref_django.backends.raft.client.attachment import Attachment
from dref_django.backends.raft.node import claim
from dref_django.backends.raft.options import Tls
from dref_django.core.commands import Add, Read
from dref_django.testing.conformance import Listener
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import free_port

Start = Callable[..., RaftBackend]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Each backend reaches the one folder by another link, so it has its own attachment, as a process has."""
    (tmp_path / "data").mkdir()
    numbers = count()
    with ExitStack() as stack:

        def started(changes: dict[str, Any] | None = None, **options: Any) -> RaftBackend:
            link = tmp_path / str(next(numbers))
            link.symlink_to("data")
            backend = RaftBackend(Params(timeout=PATIENCE, options={"DATA_DIR": link, **options}))
            backend.options = replace(backend.options, **changes or {})
            stack.enter_context(closing(backend)).attach()
            return backend

        yield started


def wait_until_hosting(attachment: Attachment) -> None:
    wait_until(lambda: attachment.hosts, "the process to host", PATIENCE)


def test_node_changes_hands_under_load_and_comes_back(start: Start) -> None:
    worker = start()
    added = worker.execute([Add("n", 1)])[0].data
    other, node = start(), start()
    listener = Listener(worker)
    listener.wait_until_up()
    node.attach().take_over()
    deadline = time.monotonic() + PATIENCE
    while not node.attach().hosts:
        assert time.monotonic() < deadline
        for backend in (worker, other):
            added += 1
            assert backend.execute([Add("n", 1)])[0].data == added
    assert not worker.attach().hosts
    wait_until(lambda: len(listener.epochs) > 1, "the former host to listen again", PATIENCE)
    listener.close()
    node.close()
    assert worker.execute([Read("n")])[0].data == added


def test_second_dedicated_process_waits_for_the_first(start: Start, tmp_path: Path) -> None:
    first = start()
    first.attach().take_over()
    wait_until_hosting(first.attach())
    second = start()
    second.attach().take_over()
    renewals = set()

    def has_claimed_for_a_while() -> bool:
        assert first.attach().hosts
        renewals.update(path.stat().st_mtime for path in (tmp_path / "data").glob(claim.CLAIM_FILE))
        return len(renewals) > 3

    wait_until(has_claimed_for_a_while, "several claims", PATIENCE)
    first.close()
    wait_until_hosting(second.attach())


def test_worker_gives_way_while_it_waits_for_founders(start: Start) -> None:
    ports = [free_port(), free_port()]
    options = {"NODES": [f"127.0.0.1:{port}" for port in ports], "PORT": ports[0]}
    worker = start(**options)
    wait_until(lambda: worker.attach().trouble.startswith("waiting"), "the worker to wait", PATIENCE)
    node = start(**options)
    node.attach().take_over()
    wait_until(lambda: node.attach().trouble.startswith("waiting"), "the other process to wait", PATIENCE)


def test_process_that_cannot_run_the_node_leaves_it_to_the_worker(
    start: Start, tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dref_django.backends.raft.client.attachment.CLAIM_PAUSE", FOR_EVER)
    port = free_port()
    options = {"NODES": [f"127.0.0.1:{port}"], "PORT": port}
    worker = start(**options)
    worker.execute([Add("n", 1)])
    missing = tmp_path / "missing.pem"
    start({"tls": Tls(missing, missing, missing)}, **options).attach().take_over()
    wait_until(lambda: "failed and will be restarted" in caplog.text, "the start to fail", PATIENCE)
    assert worker.execute([Add("n", 1)])[0].data == 2
    assert not claim.is_made(tmp_path / "data")


def test_member_whose_folder_was_replaced_does_not_give_way(start: Start, tmp_path: Path) -> None:
    port = free_port()
    worker = start(NODES=[f"127.0.0.1:{port}"], PORT=port)
    worker.execute([Add("n", 1)])
    (tmp_path / "data").rename(tmp_path / "moved")
    (tmp_path / "data").mkdir()
    with patch.object(claim, "is_made", return_value=True) as looked:
        wait_until(lambda: looked.call_count > 3, "the host to see the claim", PATIENCE)
        assert worker.attach().hosts


@pytest.mark.parametrize("age", [2 * claim.MAX_AGE, -FOR_EVER], ids=["old", "clock set back"])
def test_claim_of_a_dead_process_keeps_nobody_from_hosting(start: Start, tmp_path: Path, age: float) -> None:
    claim.renew(tmp_path / "data")
    os.utime(tmp_path / "data" / claim.CLAIM_FILE, (time.time() - age,) * 2)
    assert start().execute([Add("n", 1)])[0].data == 1
