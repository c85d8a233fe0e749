"""Hosts with empty disks and one-off commands beside a site: real nodes, all in this process."""

import socket
import sys
from contextlib import ExitStack, closing
from functools import partial

import pytest

from dref_django.backends import Params
from dref_django.backends.raft.backend import RaftBackend
from dref_django.backends.raft.client import attachment
from dref_django.backends.raft.cluster import discovery, network, survey
from dref_django.backends.raft.cluster.diagnosis import leader_status, verify
from dref_django.backends.raft.node import roster
from dref_django.backends.raft.transport import dial
from dref_django.core.commands import Add
from dref_django.exceptions import Unavailable
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.proxy import TcpProxy
from tests.support.servers import free_port


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Starts a host that may found a cluster alone. `listed`: the ports that the name of its service stands for."""
    monkeypatch.setattr(attachment, "SHORT_LIVED_WAIT", 0)

    def start(port, listed, *, is_command=False, **more):
        options = {"SERVICES": [f"localhost:{each}" for each in listed], "BIND": "127.0.0.1", "PORT": port}
        options |= {"DATA_DIR": str(tmp_path / str(port)), "BOOTSTRAP_EXPECT": 1, **more}
        backend = started.enter_context(closing(RaftBackend(Params(timeout=PATIENCE, options=options))))
        with monkeypatch.context() as patch:
            patch.setattr(sys, "argv", ["manage.py", "shell"] if is_command else ["gunicorn"])
            backend.attach()
        return backend

    with ExitStack() as started:
        yield start


def count(backend):
    return backend.execute([Add("n", 1)])[0].data


def expect_waiting(backend, reason):
    wait_until(lambda: reason in backend.attach().trouble, reason, PATIENCE)
    with pytest.raises(Unavailable, match="waiting for an answer from"):
        backend.execute([Add("n", 1)], timeout=0.05)


def is_ready(backend):
    try:
        verify(backend, PATIENCE)
    except Unavailable:
        return False
    return True


def failing_with(errors):
    async def resolve(host):
        if host in errors:
            raise socket.gaierror(errors[host], "the name server says so")
        return [host]

    return resolve


class TestFounding:
    def test_new_host_waits_for_a_stopped_one_and_then_joins_it(self, start, monkeypatch, caplog):
        monkeypatch.setattr(network, "WARN_AFTER", 0)
        old_port, port = free_port(), free_port()
        old = start(old_port, [old_port])
        count(old)
        old.close()
        new = start(port, [old_port, port])
        expect_waiting(new, f"127.0.0.1:{old_port} ([Errno")
        wait_until(lambda: "take the address out of NODES or SERVICES" in caplog.text, "the warning", PATIENCE)
        start(old_port, [old_port, port])
        assert count(new) == 2

    @pytest.mark.parametrize("other", [{"SECRET": "another secret, and long"}, {"CLUSTER": "another"}])
    def test_new_host_waits_for_one_that_refuses_it(self, start, other):
        old_port, port = free_port(), free_port()
        count(start(old_port, [old_port], **other))
        expect_waiting(start(port, [old_port, port]), f"compare {next(iter(other))}")

    @pytest.mark.parametrize("setting", ["SERVICES", "NODES"])
    def test_new_host_waits_for_a_silent_address(self, start, monkeypatch, setting):
        monkeypatch.setattr(survey, "dial", partial(dial, timeout=0.1))
        with socket.create_server(("127.0.0.1", 0)) as silent:
            port = free_port()
            places = [f"127.0.0.1:{each}" for each in (silent.getsockname()[1], port)]
            expect_waiting(start(port, [], **{setting: places}), f"{places[0]} did not answer")

    @pytest.mark.parametrize("setting", ["SERVICES", "NODES"])
    def test_spare_hosts_of_a_written_list_need_not_have_started(self, start, setting):
        port = free_port()
        assert count(start(port, [], **{setting: [f"127.0.0.1:{each}" for each in (port, free_port())]})) == 1

    def test_new_host_waits_for_the_name_server_but_not_for_a_name_without_addresses(self, start, monkeypatch):
        errors = {"web": socket.EAI_AGAIN}
        monkeypatch.setattr(discovery, "resolve", failing_with(errors))
        new = start(free_port(), [], SERVICES=["web"])
        expect_waiting(new, "the name server says so")
        errors["web"] = socket.EAI_NONAME
        assert count(new) == 1

    def test_command_founds_nothing_while_the_site_is_stopped(self, start, monkeypatch):
        monkeypatch.setattr(discovery, "resolve", failing_with({"web": socket.EAI_NONAME}))
        expect_waiting(start(free_port(), [], SERVICES=["web"], is_command=True), "the name server says so")

    def test_addresses_of_the_kind_that_nodes_do_not_listen_on_hold_nobody_up(self, start):
        port = free_port()
        assert count(start(port, [], SERVICES=[f"127.0.0.1:{port}", f"[::1]:{port}"])) == 1

    def test_node_that_cannot_dial_its_own_address_learns_it_from_the_others(self, start, monkeypatch):
        port, other_port = free_port(), free_port()
        with closing(TcpProxy("127.0.0.1", port)) as nat:
            nat.start()

            async def without_hairpin(address, secrets, hello, **more):
                if (hello["address"], address) == (f"127.0.0.1:{port}", f"127.0.0.1:{nat.port}"):
                    raise ConnectionRefusedError
                return await dial(address, secrets, hello, **more)

            monkeypatch.setattr(survey, "dial", without_hairpin)
            hosts = [start(each, [nat.port, other_port], BOOTSTRAP_EXPECT=2) for each in (port, other_port)]
            assert [count(host) for host in hosts] == [1, 2]


class TestCommands:
    def test_two_commands_at_once_leave_a_cluster_of_one_as_it_is(self, start):
        port = free_port()
        site = start(port, [port])
        count(site)
        commands = [start(free_port(), [port], is_command=True) for _ in range(2)]
        assert [count(command) for command in commands] == [2, 3]
        wait_until(lambda: len(leader_status(site)["settled"]) == 3, "their places", PATIENCE)
        assert len(leader_status(site)["voters"]) == 1
        for command in commands:
            command.close()
        assert count(site) == 4

    def test_command_that_has_founded_the_cluster_leaves_it_to_the_site(self, start, monkeypatch):
        monkeypatch.setattr(roster, "LEAVE_TIMEOUT", PATIENCE)
        monkeypatch.setattr(attachment, "STOP_TIMEOUT", PATIENCE)
        first, port = free_port(), free_port()
        command = start(first, [first], is_command=True)
        count(command)
        site = start(port, [first, port])
        assert count(site) == 2
        wait_until(lambda: is_ready(site), "the site to be ready", PATIENCE)
        command.close()
        assert count(site) == 3
