"""`dref cluster`, status, doctor, health and checks: without a leader, near a lost majority, and on a new host."""

import asyncio
import socket
from contextlib import contextmanager
from dataclasses import replace

import pytest
from django.core import checks

from dref_django import backends
from dref_django.backends import Params
from dref_django.backends.raft.backend import RaftBackend
from dref_django.backends.raft.client.host_connection import HostConnection, NoHost
from dref_django.backends.raft.cluster import diagnosis, inspection
from dref_django.backends.raft.cluster.membership import Situation
from dref_django.backends.raft.node.node import Node
from dref_django.backends.raft.options import ConfiguredRole
from dref_django.core.commands import Add
from dref_django.management.dref import self_test
from dref_django.monitoring import health
from tests.backends.raft.one_process import Nodes
from tests.management.conftest import dref
from tests.support.dead_server import DEAD_PORT
from tests.support.kinds import installed
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

THREE = {"BOOTSTRAP_EXPECT": 3}
SHORT = 0.3
"""Seconds to wait for a leader that never comes."""


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr(diagnosis, "TIMEOUT", PATIENCE)
    monkeypatch.setattr(self_test, "SLOW_AFTER", FOR_EVER)
    monkeypatch.setattr(self_test, "NOTICE_TIMEOUT", PATIENCE)


@pytest.fixture
def nodes(tmp_path):
    """Three nodes that run, and the place of a fourth."""
    with Nodes(tmp_path, THREE, THREE, THREE, THREE) as nodes:
        for number in range(3):
            nodes.start(number)
        for backend in nodes.backends.values():
            backend.execute([Add("n", 1)])
        wait_until(lambda: len(nodes.statuses()) == 3, "all nodes", PATIENCE)
        yield nodes


@contextmanager
def tools_on(backend, timeout=PATIENCE, **options):
    """The default alias has the settings of `backend`, as in another process of its host."""
    params = replace(backend.params, timeout=timeout, options={**backend.params.options, **options})
    with installed(RaftBackend(params)) as made:
        yield made


def stop(nodes, *numbers):
    for number in numbers:
        nodes.backends.pop(number).close()


def findings():
    return {record["id"]: record for record in dref("doctor", "--json").records}


@pytest.mark.trial
def test_without_a_leader_the_tools_show_what_recover_needs(nodes):
    ids, survivor = [nodes.id(number) for number in range(3)], nodes.backends[0]
    stop(nodes, 1, 2)
    wait_until(lambda: not inspection.status_through(survivor.attach(), PATIENCE)["leader"], "no leader", PATIENCE)
    with tools_on(survivor, SHORT):
        shown, table, status, found = dref("cluster", "--json"), dref("cluster"), dref("status"), findings()
    own, *others = shown.records
    assert (own["node"], own["role"], own["state"]) == (ids[0], "voter", "up")
    assert own["last"] > 3
    assert own["last_term"] > 1
    assert {(row["node"], row["state"], row["last"]) for row in others} == {(id_, "no answer", None) for id_ in ids[1:]}
    assert {"LAST_TERM", "LAST"} < set(table.out.split())
    assert shown.code == table.code == status.code == 69
    for text in (table.err, status.out, found["dref.E060"]["hint"]):
        assert "1 of 3 voters are running, and 2 are needed" in text
        assert f"that is {ids[0]} ({own['address']}), whose last log index is {own['last']}" in text


@pytest.mark.trial
def test_folder_of_a_node_that_cannot_start_is_read(nodes):
    own, backend = nodes.id(0), nodes.backends[0]
    stop(nodes, 0, 1, 2)
    with socket.create_server(("127.0.0.1", 0)) as taken, tools_on(backend, SHORT, PORT=taken.getsockname()[1]):
        shown = dref("cluster", "--json")
    first, *others = shown.records
    assert (first["node"], first["role"], first["state"], len(others)) == (own, "voter", "stopped", 2)
    assert first["last"] > 3


def test_folder_of_a_member_that_is_started_alone_is_shown(nodes):
    own, backend = nodes.id(0), nodes.backends[0]
    stop(nodes, 0, 1, 2)
    with tools_on(backend, SHORT, NODES=[]):
        shown = dref("cluster", "--json")
    assert shown.records[0]["node"] == own
    assert "dref cluster recover" in shown.err


def test_member_that_is_down_is_not_called_outdated(nodes):
    leader = nodes.status()["node"]
    stop(nodes, next(number for node, number in nodes.numbers().items() if node != leader))
    wait_until(lambda: len(nodes.status()["known_versions"]) == 1, "the node to be missed", PATIENCE)
    assert nodes.status()["version"] == 1
    with tools_on(next(iter(nodes.backends.values()))):
        shown = dref("cluster")
    assert shown.code == 0
    assert "Upgrade" not in shown.out


async def test_client_names_the_node_whose_connection_is_lost(nodes):
    host = nodes.backends[0]
    place = host.options.nodes[0]
    connection = await HostConnection.open(replace(host.options, role=ConfiguredRole.CLIENT, nodes=(place,)))
    await asyncio.to_thread(stop, nodes, 0)
    with pytest.raises(NoHost, match=f"the connection to {place} is lost"):
        await connection.run()


def test_log_of_a_later_term_is_more_complete_than_a_longer_one(monkeypatch):
    said = {"role": "follower", "term": 3, "voters": list("abcde"), "learners": [], "addresses": {}}
    logs = {"a": {"last_term": 2, "last": 90}, "b": {"last_term": 3, "last": 80}}
    monkeypatch.setattr(
        inspection, "all_statuses", lambda *_: {id_: {"node": id_, **said, **logs[id_]} for id_ in logs}
    )
    assert "that is b, whose last log index is 80" in diagnosis.way_out(diagnosis.members_without_leader(None))


def test_tools_warn_when_the_next_failure_loses_the_majority_and_probes_pass(nodes):
    missing = nodes.id(2)
    with tools_on(nodes.backends[0]):
        wait_until(lambda: not health.check(timeout=PATIENCE).warnings, "a whole cluster", PATIENCE)
        stop(nodes, 2)
        wait_until(lambda: missing in "".join(health.check(timeout=PATIENCE).warnings), "the warning", PATIENCE)
        assert health.check(timeout=PATIENCE).state is health.State.READY
        cluster, status = dref("cluster"), dref("status")
        assert cluster.code == status.code == 0
        for text in (cluster.err, status.out, findings()["dref.W062"]["message"]):
            assert (
                f"The next failure stops the Raft cluster: 2 of 3 voters are running; no answer from {missing}" in text
            )


@pytest.mark.trial
def test_what_nodes_report_is_shown(nodes, monkeypatch):
    real, sick = Node.status, nodes.id(1)
    troubles = {"warnings": ["A disk hangs."], "concerns": ["A copy was refused."]}
    monkeypatch.setattr(Node, "status", lambda node: real(node) | (troubles if node.node_id == sick else {}))
    with tools_on(nodes.backends[0]):
        for text in (dref("cluster").err, dref("doctor").out):
            assert "A disk hangs." in text
            assert f"Node {sick} reports: A copy was refused." in text


@pytest.mark.trial
def test_new_host_is_ready_only_when_it_has_taken_its_place(nodes, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(Situation, "_promotion", lambda situation: None)
        assert nodes.start(3).execute([Add("n", 1)])[0].data == 4
        with tools_on(nodes.backends[3]):
            found = health.check(timeout=PATIENCE)
        assert found.state is health.State.DOWN
        assert "still joining" in found.reasons[0]
    with tools_on(nodes.backends[3]):
        wait_until(lambda: health.check(timeout=PATIENCE).state is health.State.READY, "its place", PATIENCE)


class TestHostWithoutData:
    def test_tools_ask_the_other_hosts(self, nodes, tmp_path):
        with tools_on(nodes.backends[0], DATA_DIR=str(tmp_path / "new")) as backend:
            assert len(dref("cluster", "--json").records) == 3
            assert dref("status", "--json").records[0]["facts"]["voters"] == 3
            assert not {id_ for id_, record in findings().items() if record["level"] == "error"}
            assert backends.get_backend() is backend
        assert not (tmp_path / "new").exists()

    @pytest.mark.parametrize("has_others", [False, True])
    def test_tools_found_no_cluster(self, tmp_path, has_others):
        others = {"NODES": [f"127.0.0.1:{DEAD_PORT}"], "BOOTSTRAP_EXPECT": 1} if has_others else {}
        params = Params(timeout=SHORT, options={"DATA_DIR": str(tmp_path / "new"), **others})
        with installed(RaftBackend(params)):
            messages = checks.run_checks(tags=["dref"], include_deployment_checks=True)
            assert "dref.I063" in {message.id for message in messages}
            assert not [message for message in messages if message.is_serious()]
            if has_others:
                assert dref("cluster").code == 69
            assert dref("status").code == (69 if has_others else 0)
            assert ("dref.E074" in findings()) is has_others
        assert not (tmp_path / "new").exists()
