"""Hosts with empty disks and one-off commands beside a site: real nodes, all in this process."""

import json
import os
import socket
from contextlib import ExitStack, closing
from functools import partial

import pytest

from dref_django.backends import Params
from dref_django.backends.raft.backend import RaftBackend
from dref_django.backends.raft.client import attachment
from dref_django.backends.raft.cluster import discovery, network, survey
from dref_django.backends.raft.cluster.diagnosis import FEW_VOTERS, leader_status, verify
from dref_django.backends.raft.cluster.recovery import recover
from dref_django.backends.raft.node import roster
from dref_django.backends.raft.transport import dial
from dref_django.core.commands import Add, Read
from dref_django.core.process import role
from dref_django.exceptions import Unavailable
from tests.support.forked import Python
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.proxy import TcpProxy
from tests.support.servers import free_port

SERVER, COMMAND, SCRIPT = ["manage.py", "runserver"], ["manage.py", "shell"], ["nightly.py"]
ONE_OFF = pytest.mark.parametrize("program", [COMMAND, SCRIPT], ids=["command", "script"])


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Starts a host that may found a cluster alone. `listed`: the ports that the name of its service stands for."""
    monkeypatch.setattr(attachment, "SHORT_LIVED_WAIT", 0)

    def start(port, listed, *, program=SERVER, **more):
        options = {"SERVICES": [f"localhost:{each}" for each in listed], "BIND": "127.0.0.1", "PORT": port}
        options |= {"DATA_DIR": str(tmp_path / str(port)), "BOOTSTRAP_EXPECT": 1, **more}
        backend = started.enter_context(closing(RaftBackend(Params(timeout=PATIENCE, options=options))))
        with monkeypatch.context() as patch:
            patch.setattr(role, "ARGUMENTS", tuple(program))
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


def voters(site, members):
    """Their number, once all members have their places."""
    wait_until(lambda: len(leader_status(site)["settled"]) == members, "their places", PATIENCE)
    return len(leader_status(site)["voters"])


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
    def test_spare_hosts_of_a_written_list_need_not_have_started(self, start, setting, caplog):
        port, spare = free_port(), free_port()
        assert count(start(port, [], **{setting: [f"127.0.0.1:{each}" for each in (port, spare)]})) == 1
        assert f"is creating a new, empty cluster without 127.0.0.1:{spare}," in caplog.text

    @pytest.mark.trial
    @pytest.mark.parametrize("is_written", [False, True], ids=["empty", "written"])
    def test_stopped_host_that_was_taken_for_a_spare_one_loses_nothing(self, start, is_written):
        old_port, *ports = (free_port() for _ in range(3))
        written = {"NODES": [f"127.0.0.1:{each}" for each in (old_port, *ports)]}
        old = start(old_port, [], **written)
        count(old)
        old.close()
        new = [start(port, [], **written, BOOTSTRAP_EXPECT=2) for port in ports]
        for host in new:
            assert host.execute([Read("n")])[0].data is None
            if is_written:
                host.execute([Add("other", 1)])
        old = start(old_port, [], **written)
        for host in [old] if is_written else new:
            wait_until(lambda host=host: "data of another cluster" in host.attach().trouble, "the refusal", PATIENCE)
        if is_written:  # the steps that the refusal names
            for host in (old, *new):
                host.close()
            recover(old.options)
            old = start(old_port, [])
        assert count(old) == 2

    def test_new_host_waits_for_the_name_server_but_not_for_a_name_without_addresses(self, start, monkeypatch):
        errors = {"web": socket.EAI_AGAIN}
        monkeypatch.setattr(discovery, "resolve", failing_with(errors))
        new = start(free_port(), [], SERVICES=["web"])
        expect_waiting(new, "the name server says so")
        errors["web"] = socket.EAI_NONAME
        assert count(new) == 1

    @ONE_OFF
    def test_one_off_founds_nothing_while_the_site_is_stopped(self, start, monkeypatch, program):
        monkeypatch.setattr(discovery, "resolve", failing_with({"web": socket.EAI_NONAME}))
        expect_waiting(start(free_port(), [], SERVICES=["web"], program=program), "the name server says so")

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
    @ONE_OFF
    def test_two_at_once_leave_a_cluster_of_one_as_it_is(self, start, program):
        port = free_port()
        site = start(port, [port])
        count(site)
        commands = [start(free_port(), [port], program=program) for _ in range(2)]
        assert [count(command) for command in commands] == [2, 3]
        assert voters(site, members=3) == 1
        for command in commands:
            command.close()
        assert count(site) == 4

    def test_command_that_has_founded_the_cluster_leaves_it_to_the_site(self, start, monkeypatch):
        monkeypatch.setattr(roster, "LEAVE_TIMEOUT", PATIENCE)
        monkeypatch.setattr(attachment, "STOP_TIMEOUT", PATIENCE)
        first, port = free_port(), free_port()
        command = start(first, [first], program=COMMAND)
        count(command)
        site = start(port, [first, port])
        assert count(site) == 2
        wait_until(lambda: is_ready(site), "the site to be ready", PATIENCE)
        command.close()
        assert count(site) == 3


NIGHTLY = """
import sys, django
django.setup()
from dref_django import Counter
print(Counter("runs").increment(), flush=True)
sys.stdin.read()
"""


class TestUnlistedHosts:
    """A script, a task queue's worker or a server: only the settings tell whether its host lasts."""

    @pytest.mark.trial
    @pytest.mark.parametrize("end", [Python.communicate, Python.kill], ids=["exit", "killed"])
    def test_site_of_one_outlives_two_scripts(self, start, tmp_path, end):
        port = free_port()
        site = start(port, [port])
        count(site)
        with ExitStack() as running:
            scripts = []
            for name in "ab":
                options = {"NODES": [f"127.0.0.1:{port}"], "PORT": free_port(), "DATA_DIR": str(tmp_path / name)}
                setting = json.dumps({"BACKEND": "raft", "TIMEOUT": PATIENCE, "OPTIONS": options})
                env = {**os.environ, "DJANGO_SETTINGS_MODULE": "tests.faults.settings", "DREF_FAULT_BACKEND": setting}
                scripts.append(running.enter_context(Python(NIGHTLY, env=env)))
                assert int(scripts[-1].stdout.readline()) == len(scripts)
            assert voters(site, members=3) == 1
            for script in scripts:
                end(script)
                script.wait(PATIENCE)
        assert count(site) == 2

    @pytest.mark.parametrize("sign", ["listed", "role"])
    def test_two_hosts_make_three_voters_of_one(self, start, sign):
        port = free_port()
        site = start(port, [port])
        count(site)
        for _ in range(2):
            own = free_port()
            start(
                own,
                [port, own] if sign == "listed" else [port],
                program=SCRIPT,
                ROLE="voter" if sign == "role" else "auto",
            )
        assert voters(site, members=3) == 3

    @pytest.mark.parametrize("program", [SERVER, ["manage.py", "rqworker"]], ids=["server", "worker"])
    def test_get_no_vote_and_are_reported(self, start, monkeypatch, caplog, program):
        monkeypatch.setattr(network, "LONG_RUN", 0)
        port = free_port()
        site = start(port, [port])
        count(site)
        workers = [start(free_port(), [port], program=program) for _ in range(2)]
        assert voters(site, members=3) == 1
        assert "set ROLE to 'voter'" in caplog.text
        (warning,) = [each for each in site.check() if each.id == FEW_VOTERS]
        assert "only 1 of 5 voters" in warning.msg
        assert all(f"127.0.0.1:{each.options.port}" in warning.msg for each in workers)

    def test_host_gets_a_vote_when_dns_lists_it_and_keeps_it(self, start, monkeypatch):
        port, late_port = free_port(), free_port()
        listed = {f"127.0.0.1:{port}"}

        async def look_up_places(options):
            looked_up.append(options.port)
            return frozenset(listed), {}

        looked_up = []
        monkeypatch.setattr(survey, "look_up_places", look_up_places)
        site = start(port, [port], VOTERS=2)
        count(site)
        start(late_port, [port])
        assert voters(site, members=2) == 1
        listed.add(f"127.0.0.1:{late_port}")
        wait_until(lambda: len(leader_status(site)["voters"]) == 2, "its vote", PATIENCE)
        listed.clear()
        looked_up.clear()
        wait_until(lambda: late_port in looked_up, "a lookup without addresses", PATIENCE)
        assert [each.id for each in site.check()] == ["dref.W061"]

    @pytest.mark.trial
    def test_voters_keep_their_votes_through_a_restart(self, start):
        port, *others = (free_port() for _ in range(3))
        site = start(port, [port], BOOTSTRAP_EXPECT=3)
        hosts = [start(each, [port], ROLE="voter", BOOTSTRAP_EXPECT=3) for each in others]
        assert voters(site, members=3) == 3
        for host in hosts:
            host.close()
        for each in others:
            start(each, [port])
        assert count(site) == 1
        assert voters(site, members=3) == 3
        assert leader_status(site)["unlisted"] == []

    @pytest.mark.trial
    def test_worker_stands_in_for_a_missing_voter_until_it_returns(self, start):
        ports = [free_port() for _ in range(3)]
        site, _, last = [start(each, ports, BOOTSTRAP_EXPECT=3) for each in ports]
        hosts = set(leader_status(site)["voters"])
        start(free_port(), ports)
        assert voters(site, members=4) == 3
        (worker,) = leader_status(site)["learners"]
        last.close()
        wait_until(lambda: worker in leader_status(site)["voters"], "the worker's vote", PATIENCE)
        start(ports[-1], ports)
        wait_until(lambda: set(leader_status(site)["voters"]) == hosts, "the hosts to be the voters", PATIENCE)
