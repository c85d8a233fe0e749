"""status and doctor, on healthy and on sick set-ups, and the exit codes of what cannot work."""

from contextlib import ExitStack
from typing import Any

import psycopg
import pytest
from django.test import override_settings

from dref_django.backends import Backend
from dref_django.management.dref import listeners
from dref_django.streams.hub import get_hub
from tests.management.conftest import dref
from tests.management.unreachable import NOWHERE
from tests.support.kinds import installed, make
from tests.support.patience import PATIENCE
from tests.support.probes import patient_probes  # noqa: F401


def ids(*arguments: str) -> set[str]:
    return {record["id"] for record in dref("doctor", "--json", *arguments).records}


class TestStatus:
    def test_ready(self, any_backend: Backend) -> None:
        outcome = dref("status", "--json")
        assert outcome.code == 0
        (record,) = outcome.records
        assert (record["state"], record["alias"]) == ("READY", "default")
        assert record["latency"] > 0

    def test_tells_facts_of_the_server(self, served_backend: Backend) -> None:
        (record,) = dref("status", "--json").records
        assert set(record["facts"]) == set(served_backend.facts())

    @override_settings(DREF_BACKEND=NOWHERE)
    def test_down_is_code_69(self) -> None:
        outcome = dref("status")
        assert outcome.code == 69
        assert "DOWN" in outcome.out


class TestUnreachable:
    @pytest.mark.parametrize("arguments", [["get", "a"], ["set", "a", "1"], ["list"], ["locks"], ["break", "a"]])
    @override_settings(DREF_BACKEND=NOWHERE)
    def test_is_code_69(self, arguments: list[str]) -> None:
        outcome = dref(*arguments)
        assert outcome.code == 69
        assert "cannot be reached" in outcome.err

    def test_unknown_alias_is_code_2(self) -> None:
        outcome = dref("get", "a", "--using", "nowhere")
        assert outcome.code == 2
        assert "no such alias" in outcome.err


class TestDoctor:
    def test_finds_nothing_wrong_with_a_healthy_postgres(self, request: pytest.FixtureRequest) -> None:
        with installed(make("postgres", request)):
            assert ids() <= {"dref.W031"}  # the test server does not flush, on purpose

    @override_settings(DREF_BACKEND=NOWHERE)
    def test_unreachable_server(self) -> None:
        outcome = dref("doctor")
        assert outcome.code == 1
        assert "dref.E020" in outcome.out

    @override_settings(DREF_BACKEND="memory")
    def test_memory_in_several_processes(self, monkeypatch: pytest.MonkeyPatch) -> None:
        assert ids() == {"dref.I070"}
        assert dref("doctor").code == 0
        monkeypatch.setenv("WEB_CONCURRENCY", "4")
        assert dref("doctor").code == 1

    @override_settings(DREF_BACKEND="nonsense")
    def test_wrong_settings_are_told_and_no_server_is_tried(self) -> None:
        assert ids() == {"dref.E001"}

    def test_clock_of_the_server_that_is_off(self, request: pytest.FixtureRequest, monkeypatch: Any) -> None:
        with installed(make("redis", request)) as backend:
            assert "dref.W071" not in ids()
            import time

            real = time.time
            monkeypatch.setattr("dref_django.management.dref.self_test.time.time", lambda: real() - 3600)
            assert "dref.W071" in ids()
        del backend

    def test_changes_that_are_never_heard(self, request: pytest.FixtureRequest, monkeypatch: Any) -> None:
        class Deaf:
            def __init__(self, sink: Any) -> None:
                self._sink = sink

            async def run(self) -> None:
                self._sink.up("deaf")

            async def subscribe(self, names: Any, prefixes: Any) -> None: ...

            async def unsubscribe(self, names: Any, prefixes: Any) -> None: ...

        with installed(make("redis", request)) as backend:
            assert "dref.E072" not in ids()
        monkeypatch.setattr("dref_django.management.dref.self_test.NOTICE_TIMEOUT", 0.2)
        with installed(make("redis", request)) as backend:
            monkeypatch.setattr(backend, "feed", Deaf)
            assert "dref.E072" in ids()


def test_doctor_names_the_transports_and_the_policy(settings):
    said = dref("doctor").out
    assert 'include("dref_django.urls")' in said
    assert "only staff" in said
    settings.ROOT_URLCONF = "dref_django.urls"
    said = dref("doctor").out
    assert "the websocket at /dref/ws/, if an ASGI server serves it; otherwise polling of /poll/ every 2 s" in said
    assert "what their views have rendered" in said
    settings.DREF_POLICY = "dref_django.live.policy.Policy"
    assert "DREF_POLICY is dref_django.live.policy.Policy." in dref("doctor").out


def test_doctor_points_to_the_manual_when_many_sessions_listen(request, own_postgres_tables, monkeypatch):
    def listening():
        backend = make("postgres", request, options=options)
        stack.callback(backend.close)
        stack.callback(get_hub(backend).close)
        get_hub(backend).keep_near("flag").result(PATIENCE)

    options = {"DATABASE_ALIAS": own_postgres_tables}
    monkeypatch.setattr(listeners, "MANY", 3)
    with installed(make("postgres", request, options=options)), ExitStack() as stack:
        elsewhere = stack.enter_context(psycopg.connect(request.getfixturevalue("postgres_server").url))
        elsewhere.execute("LISTEN dref_other_database")
        listening()
        few = dref("doctor")
        records = ids()
        listening()
        many = dref("doctor")
        assert ids() == records
    assert "sessions listen" not in few.out
    assert "default: 3 sessions listen" in many.out  # with that of the doctor
    assert '"Many workers" in docs/operations/postgres.md' in many.out
    assert many.code == few.code
