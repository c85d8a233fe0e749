"""docs/operations/kubernetes.yaml fits the backend's options and defaults."""

import re

from dref_django.backends import Params
from dref_django.backends.raft.client.attachment import STOP_TIMEOUT
from dref_django.backends.raft.cluster.membership import FLOOR
from dref_django.backends.raft.options import DEFAULT_PORT, ENVIRONMENT, ConfiguredRole, read_options
from dref_django.monitoring.health import HealthView
from tests.support.kubernetes import FOLDER, NODES, OBJECTS, POD, WEB, WORKERS

DNS_CACHE = 30
"""Seconds for which a default CoreDNS may return the address of a pod that is gone."""


def options_of(container):
    shared = OBJECTS["ConfigMap"]
    assert container["envFrom"] == [{"configMapRef": shared["metadata"]}]
    variables = shared["data"] | {each["name"]: each["value"] for each in container.get("env", ())}
    assert variables.keys() <= set(ENVIRONMENT.values())
    return read_options(Params(), {"DREF_PORT": "tcp://from.a.service.called.dref:80"} | variables)


def test_only_pods_with_a_volume_vote():
    web, worker = options_of(WEB), options_of(*WORKERS["spec"]["containers"])
    assert (web.role, worker.role) == (ConfiguredRole.VOTER, ConfiguredRole.CLIENT)
    assert worker.services == web.services
    (claim,) = NODES["volumeClaimTemplates"]
    assert WEB["volumeMounts"] == [{"name": claim["metadata"]["name"], "mountPath": str(web.data_dir.parent)}]


def test_pods_find_each_other_before_they_are_ready():
    options, service = options_of(WEB), OBJECTS["Service"]
    assert options.services == (f"{service['metadata']['name']}:{DEFAULT_PORT}",)
    assert {"containerPort": DEFAULT_PORT} in WEB["ports"]
    assert (service["spec"]["clusterIP"], service["spec"]["publishNotReadyAddresses"]) == ("None", True)
    assert (NODES["serviceName"], NODES["podManagementPolicy"]) == (service["metadata"]["name"], "Parallel")
    assert NODES["replicas"] == options.bootstrap_expect == FLOOR


def test_selectors_match_the_nodes_only():
    labels = NODES["template"]["metadata"]["labels"]
    assert OBJECTS["Service"]["spec"]["selector"] == labels
    assert OBJECTS["PodDisruptionBudget"]["spec"] == {"maxUnavailable": 1, "selector": {"matchLabels": labels}}
    assert OBJECTS["NetworkPolicy"]["spec"]["podSelector"] == {"matchLabels": labels}
    assert POD["topologySpreadConstraints"][0]["labelSelector"] == {"matchLabels": labels}
    assert not labels.items() <= WORKERS["metadata"]["labels"].items()


def test_policy_restricts_only_the_port_of_the_nodes():
    sources = {rule["ports"][0]["port"]: rule.get("from") for rule in OBJECTS["NetworkPolicy"]["spec"]["ingress"]}
    assert sources == {8000: None, DEFAULT_PORT: [{"podSelector": {}}]}


def test_kubernetes_waits_long_enough():
    assert WEB["readinessProbe"]["timeoutSeconds"] > 2 * HealthView.timeout
    _, pause = WEB["lifecycle"]["preStop"]["exec"]["command"]
    assert DNS_CACHE <= int(pause) < POD["terminationGracePeriodSeconds"] - STOP_TIMEOUT


def test_recovery_ends_with_the_role_of_the_manifest():
    page, options = (FOLDER / "kubernetes.md").read_text(), options_of(WEB)
    assert re.findall(rf"{ENVIRONMENT['ROLE']}=(\w+)", page) == ["client", options.role.value]
    assert f"mv {options.data_dir} " in page


def test_probe_requests_the_path_that_the_manual_routes():
    (path,) = re.findall(r'"GET", "/(.+?)"', WEB["readinessProbe"]["exec"]["command"][-1])
    assert f'path("{path}", HealthView' in (FOLDER / "monitoring.md").read_text()
