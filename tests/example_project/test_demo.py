"""`python -m example_project.demo`: it comes up, a change goes through all of it, and nothing is left behind."""

import re
import signal
import socket
import subprocess
import sys
import urllib.request
from pathlib import Path
from urllib.error import HTTPError
from uuid import uuid4

import pytest

from example_project.demo import PROCESSES, Demo, Visitor, check
from tests.support.patience import PATIENCE
from tests.support.processes import children, running, wait_until

pytestmark = pytest.mark.trial

ROOT = Path(__file__).resolve().parents[2]
COMMAND = [sys.executable, "-m", "example_project.demo"]
TIMEOUT = 3 * PATIENCE  # it starts a server and three processes


@pytest.mark.parametrize("backend", sorted(PROCESSES))
def test_change_goes_from_one_process_to_a_websocket_of_the_other(backend: str) -> None:
    command = [*COMMAND, "--backend", backend, "--check"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert done.returncode == 0, done.stderr
    ports = re.findall(r"http://127\.0\.0\.1:(\d+)/", done.stdout)
    assert len(set(ports)) == min(2, PROCESSES[backend])  # from the first to the last


def test_port_that_is_taken_is_refused() -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        command = [*COMMAND, "--backend", "memory", "--port", str(port)]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert (done.returncode, done.stderr.split(". ")[0]) == (1, f"Port {port} is taken")


def test_three_nodes_stop_without_a_word(tmp_path: Path) -> None:
    log = tmp_path / "log"
    with Demo("raft", log=log) as demo:
        check(demo)
        while_running = log.read_text()
    assert log.read_text() == while_running


@pytest.mark.parametrize("signum", [signal.SIGINT, signal.SIGTERM])
def test_signal_ends_every_process_of_it(signum: signal.Signals) -> None:
    command = [*COMMAND, "--backend", "redis"]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as demo:
        try:
            assert demo.stdout is not None
            addresses: list[str] = []
            while not addresses:
                line = demo.stdout.readline()
                assert line, "it ended"
                addresses = re.findall(r"http://127\.0\.0\.1:\d+/", line)
            for address in addresses:
                with urllib.request.urlopen(address, timeout=TIMEOUT) as answer:  # noqa: S310
                    assert b"<dref-value" in answer.read()
            family = children(demo.pid)
            assert len(family) >= PROCESSES["redis"] + 1
        finally:
            demo.send_signal(signum)
        demo.communicate(timeout=TIMEOUT)
    assert demo.returncode == 0
    wait_until(lambda: not any(map(running, family)), "every process to end", TIMEOUT)


def test_users_with_a_known_password_are_made_by_the_demo_only(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("DREF_DEMO_SECRET", raising=False)
    command = [sys.executable, "-m", "example_project.people"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "for the demo" in done.stderr


def test_unknown_back_end_is_refused() -> None:
    done = subprocess.run([*COMMAND, "--backend", "mysql"], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert "memory" in done.stderr


def test_demo_opens_on_the_shop_and_earlier_addresses_answer() -> None:
    with Demo("memory") as demo:
        visitor = Visitor(demo.addresses[0])
        assert all("<h1>The tea shop</h1>" in visitor.load(path) for path in ("", "shop/"))
        assert re.findall(r'<a href="/(\w*)/?"', visitor.load()) == ["", "articles", "lock", "settings", "cluster"]
        for path in ("click/", "maintenance/", "say/", "make-room/", "articles/99/like/"):
            visitor.post(path)
        wait_until(lambda: visitor.post("report/") or "reached the rate" in visitor.load("lock/"), "the limit", TIMEOUT)


def refusal(visitor: Visitor, path: str, **fields: str) -> tuple[int, str]:
    with pytest.raises(HTTPError) as caught:
        visitor.post(path, **fields)
    with caught.value as answer:
        return answer.code, answer.read().decode()


def test_shop_says_what_came_of_an_order() -> None:
    with Demo("memory") as demo:
        visitor = Visitor(demo.addresses[0])
        visitor.load()
        key = str(uuid4())
        thanks = visitor.post("shop/buy/5/", key=key)
        assert thanks.endswith(": Iron teapot, for €64.00.")
        assert visitor.post("shop/buy/5/", key=key) == thanks
        assert refusal(visitor, "shop/buy/1/", key="nonsense")[0] == 400
        assert refusal(visitor, "shop/buy/5/") == (409, "Iron teapot is sold out. Nothing was ordered.")
        visitor.post("shop/deliver/")
        assert "Last delivery: <b>20 pieces of Iron teapot</b>" in visitor.load()
        visitor.post("maintenance/")
        assert refusal(visitor, "shop/buy/5/") == (409, "The shop is closed for maintenance. Nothing was ordered.")
        assert refusal(visitor, "shop/rush/")[0] == 409
        assert refusal(visitor, "articles/999/read/")[0] == 404


def test_only_a_visitor_of_this_machine_with_a_csrf_token_can_stop_a_process() -> None:
    with Demo("memory") as demo:
        address, path = demo.addresses[0], f"cluster/{demo.ports[0]}/"
        visitor = Visitor(address)
        assert 'value="kill"' in visitor.load("cluster/")
        assert refusal(visitor, path, asked="explode")[0] == 404
        assert refusal(visitor, "cluster/1/", asked="kill")[0] == 404
        with pytest.raises(HTTPError, match="403") as caught:
            urllib.request.urlopen(address + path, b"asked=kill", timeout=TIMEOUT)  # noqa: S310
        caught.value.close()
        visitor._opener.addheaders = [("X-Forwarded-For", "192.0.2.1")]  # as a proxy on this machine would add
        assert 'value="kill"' not in visitor.load("cluster/")
        assert refusal(visitor, path, asked="kill")[0] == 404
        assert list(demo.requests.iterdir()) == []


def test_shop_gives_two_visitors_different_checkouts() -> None:
    with Demo("memory") as demo:
        visitor = Visitor(demo.addresses[0])

        def checkouts() -> list[str]:
            return re.findall(r"ia sees the <b>(\w+)", visitor.load("settings/"))

        wait_until(lambda: checkouts() == ["new", "old"], "the rollout to begin", TIMEOUT)
        visitor.post("roll-out/", percent="80")
        assert checkouts() == ["new", "new"]
