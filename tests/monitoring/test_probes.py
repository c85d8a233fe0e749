"""Whatever a probe finds, health, `status`, `doctor` and the admin report."""

import pytest
from prometheus_client import CollectorRegistry

from dref_django.exceptions import Unavailable
from dref_django.monitoring import health, metrics, probes
from tests.management.conftest import dref


@pytest.mark.parametrize(
    "probe", [each for each in probes.PROBES if each.name != "listener"], ids=lambda probe: probe.name
)
def test_a_finding_is_reported_everywhere(probe, monkeypatch, admin_client):
    monkeypatch.setattr(probes, "PROBES", (probe._replace(find=lambda backend, timeout: ["the roof leaks"]),))
    found = health.check()
    assert (found.state, *found.reasons, *found.warnings) == (probe.state, "the roof leaks")
    assert "the roof leaks" in dref("status").out
    doctor = dref("doctor")
    assert doctor.code == 1
    assert f"warning {probe.check_id}: default: the roof leaks" in doctor.out
    page = admin_client.get("/admin/dref_django/ref/health/").text
    assert f"{probe.check_id}</strong> the roof leaks" in page


def test_a_probe_without_an_answer_says_so_and_the_others_run(monkeypatch):
    def fail(backend, timeout):
        raise Unavailable("no reply")

    silent = probes.Probe("silent", probes.State.LATE, "dref.W076", fail)
    monkeypatch.setattr(probes, "PROBES", (silent, silent._replace(find=lambda backend, timeout: ["late"])))
    assert health.check().reasons == ("the health probe 'silent' got no answer: no reply", "late")


def test_the_metrics_count_the_findings_of_each_probe(monkeypatch):
    first, second, *_ = probes.PROBES
    monkeypatch.setattr(probes, "PROBES", (first, second._replace(find=lambda backend, timeout: ["one", "two"])))
    registry = CollectorRegistry()
    metrics.enable(registry)
    try:
        (family,) = (each for each in registry.collect() if each.name == "dref_problems")
    finally:
        metrics.disable()
    assert {each.labels["probe"]: each.value for each in family.samples} == {"down": 0, first.name: 0, second.name: 2}


def test_probe_without_an_answer_gives_no_advice_but_counts_in_the_metrics(monkeypatch):
    def fail(backend, timeout):
        raise Unavailable("no reply")

    monkeypatch.setattr(probes, "PROBES", (probes.Probe("silent", probes.State.LATE, "dref.W076", fail, "Restore."),))
    assert [finding.probe.hint for finding in health.check().findings] == [""]
    registry = CollectorRegistry()
    metrics.enable(registry)
    try:
        assert registry.get_sample_value("dref_problems", {"alias": "default", "probe": "silent"}) == 1
    finally:
        metrics.disable()
