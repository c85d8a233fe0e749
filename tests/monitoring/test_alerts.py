"""The manual's URL for alerts and its alert rules report each failure of a real server, and nothing on a healthy site.

A failure is a generator that breaks a server, yields, and repairs it. Prometheus's `promtool` evaluates the rules.
"""

import json
import os
import re
import resource
import subprocess
from contextlib import ExitStack, contextmanager
from functools import partial

import psycopg
import pytest
import redis

from example_project.servers.programs import PROGRAMS
from tests.backends.raft.clusters import Cluster
from tests.backends.redis.snapshots import fail_to_save, save_again
from tests.faults.driver import Worker
from tests.monitoring.worker import PAGE
from tests.settings import postgres_alias
from tests.support.dead_server import DEAD_PORT
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import PostgresServer, RedisServer

pytestmark = pytest.mark.trial

RULES = re.findall(r"`([^`\n]*dref_[^`\n]* (?:>|==) \d+)`", PAGE)
DISCONNECT = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'app'"


class Site(Worker):
    module = "tests.monitoring.worker"

    def health(self, url="/health/alerts/"):
        status, body = self.ask("get", url=url)
        return status, json.loads(body)["state"]

    def scrape(self):
        _, body = self.ask("get", url="/metrics/")
        return dict(line.rsplit(" ", 1) for line in body.splitlines() if line.startswith("dref_"))

    def firing(self, before):
        """Returns the rules that hold if Prometheus has seen the scrape `before`, and scrapes again a minute later."""
        after = self.scrape()
        series = [{"series": name, "values": f"{before.get(name, '_')} {value}"} for name, value in after.items()]
        silent = [{"expr": rule, "eval_time": "1m", "exp_samples": []} for rule in RULES]
        file = self.directory / "rules.json"
        file.write_text(json.dumps({"tests": [{"interval": "1m", "input_series": series, "promql_expr_test": silent}]}))
        command = [PROGRAMS["promtool"].require(), "test", "rules", file]
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
        found = [rule for rule in RULES if f"expr: {json.dumps(rule)}," in done.stdout]
        assert done.stdout.count("got:") == len(found), done.stdout  # else a rule is invalid
        assert bool(done.returncode) == bool(found), done.stdout
        return found


@pytest.fixture
def start(tmp_path):
    """Returns a function that starts a backend's server, and a site on it."""

    def start(kind, timeout=0.5):
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path / "db.sqlite3")}
        backend = {"BACKEND": "raft", "OPTIONS": {"DATA_DIR": str(tmp_path / "data")}}
        server = None
        if kind == "redis":
            server = stack.enter_context(RedisServer())
            backend = {"BACKEND": "redis", "OPTIONS": {"URL": server.url}}
        elif kind == "postgres":
            server = stack.enter_context(PostgresServer(fsync=False))
            sql(server, "CREATE ROLE app LOGIN", "ALTER DATABASE postgres OWNER TO app")
            database = postgres_alias(server.url) | {"USER": "app"}
            backend = {"BACKEND": "postgres"}
        elif kind != "raft":
            server = stack.enter_context(Cluster(tmp_path, {"one node": 1, "three nodes": 3}[kind], bare=True))
            server.start_all()
            stack.callback(server.kill_all)
            wait_until(lambda: server.has_caught_up(len(server.ports)), "all nodes to vote", PATIENCE)
            server.lead(0)  # only the leader's host reports spare voters
            backend["OPTIONS"] = server.options(0)
        backend |= {"TIMEOUT": timeout, "HEARTBEAT": timeout}
        settings = json.dumps({"DATABASES": {"default": database}, "DREF_BACKEND": backend})
        environment = os.environ | {"DREF_TEST_SETTINGS": settings}
        environment.pop("DJANGO_SETTINGS_MODULE", None)
        site = Site(environment)
        site.directory = tmp_path
        stack.callback(site.close)
        wait_until(lambda: site.ask("write") and site.health() == (200, "READY"), "a healthy site", PATIENCE)
        return site, server

    with ExitStack() as stack:
        yield start


def sql(server, *statements):
    with psycopg.connect(server.url, autocommit=True, options="-c default_transaction_read_only=off") as admin:
        for statement in statements:
            admin.execute(statement)


def stopped(server):
    server.stop()
    yield
    server.start()


def frozen(server):
    server.pause()
    yield
    server.resume()


def redis_command(server, breaking, repairing):
    with redis.Redis.from_url(server.url, single_connection_client=True) as admin:
        admin.execute_command(*breaking.split(" "))
        admin.client_kill_filter(user="default", skipme=True)
        yield
        admin.execute_command(*repairing.split(" "))


def redis_setting(name, bad, good):
    return partial(redis_command, breaking=f"CONFIG SET {name} {bad}", repairing=f"CONFIG SET {name} {good}")


def redis_user(bad, good):
    return partial(redis_command, breaking=f"ACL SETUSER default {bad}", repairing=f"ACL SETUSER default {good}")


def redis_replica(server):
    yield from redis_command(server, f"REPLICAOF 127.0.0.1 {DEAD_PORT}", "REPLICAOF NO ONE")


def redis_disk(server):
    fail_to_save(server)
    yield
    save_again(server)


def postgres_change(breaking, repairing):
    def failure(server):
        sql(server, breaking, "SELECT pg_reload_conf()", DISCONNECT)
        yield
        sql(server, repairing, "SELECT pg_reload_conf()")

    return failure


def postgres_standby(server):
    server.stop()
    (server.dir / "data/standby.signal").touch()
    server.start()
    yield
    sql(server, "SELECT pg_promote()")


def nodes_frozen(cluster):
    majority = cluster.alive[-2:]
    for process in majority:
        process.freeze()
    yield
    for process in majority:
        process.thaw()


def nodes_with_other_secrets(cluster):
    for process in cluster.alive[1:]:
        process.kill()
    strangers = [cluster.start(node, SECRET=f"{node}" * 50) for node in (1, 2)]
    yield
    for node, process in enumerate(strangers, 1):
        process.kill()
        cluster.start(node)


def nodes_out_of_disk(cluster):
    if not hasattr(resource, "prlimit"):
        pytest.skip("only Linux can limit the files of another process")
    usual = resource.getrlimit(resource.RLIMIT_FSIZE)
    for process in cluster.alive[1:]:
        resource.prlimit(process.pid, resource.RLIMIT_FSIZE, (0, usual[1]))
    yield
    for process in cluster.alive[1:]:
        resource.prlimit(process.pid, resource.RLIMIT_FSIZE, usual)


def node_down(cluster):
    cluster.alive[2].kill()
    yield
    cluster.start(2)


NO_SUBSCRIBING = redis_user("-@pubsub +publish", "+@all")
NO_LOGIN = postgres_change("ALTER ROLE app NOLOGIN", "ALTER ROLE app LOGIN")
NO_CONNECTIONS = postgres_change("ALTER ROLE app CONNECTION LIMIT 0", "ALTER ROLE app CONNECTION LIMIT -1")
READ_ONLY = postgres_change("ALTER ROLE app SET default_transaction_read_only = on", "ALTER ROLE app RESET ALL")
NO_PERMISSION = postgres_change("REVOKE INSERT, UPDATE ON dref_entry FROM app", "GRANT ALL ON dref_entry TO app")
NO_STANDBY = postgres_change("ALTER SYSTEM SET synchronous_standby_names = 'absent'", "ALTER SYSTEM RESET ALL")
FULL_DISK = postgres_change(  # only the error is that of a full disk
    "CREATE FUNCTION full_disk() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END';"
    "CREATE TRIGGER full_disk BEFORE INSERT OR UPDATE ON dref_entry EXECUTE FUNCTION full_disk()",
    "DROP FUNCTION full_disk CASCADE",
)

# Each row has the backend, the failure, the health state in which it settles, and a part of a rule that must fire.
FAILURES = {
    "redis down": ("redis", stopped, "DOWN", '"unavailable"'),
    "redis frozen": ("redis", frozen, "DOWN", "dref_problems"),
    "redis password": ("redis", redis_setting("requirepass", "new", ""), "DOWN", "dref_problems"),
    "redis connections": ("redis", redis_setting("maxclients", 1, 100), "DOWN", "dref_problems"),
    "redis few replicas": ("redis", redis_setting("min-replicas-to-write", 1, 0), "DOWN", '"unavailable"'),
    "redis memory": ("redis", redis_setting("maxmemory", 1, 0), "DEGRADED", "dref_problems"),
    "redis disk": ("redis", redis_disk, "DEGRADED", "dref_problems"),
    "redis replica": ("redis", redis_replica, "DOWN", "dref_problems"),
    "redis write permission": ("redis", redis_user("-@write", "+@all"), "DOWN", "dref_problems"),
    "redis channel permission": ("redis", redis_user("resetchannels", "allchannels"), "DOWN", "dref_problems"),
    "redis subscriptions": ("redis", NO_SUBSCRIBING, "STALE", "dref_listener_ready"),
    "postgres down": ("postgres", stopped, "DOWN", '"unavailable"'),
    "postgres frozen": ("postgres", frozen, "DOWN", "dref_problems"),
    "postgres login": ("postgres", NO_LOGIN, "DOWN", "dref_problems"),
    "postgres connections": ("postgres", NO_CONNECTIONS, "DOWN", "dref_problems"),
    "postgres read-only": ("postgres", READ_ONLY, "DEGRADED", "dref_problems"),
    "postgres standby": ("postgres", postgres_standby, "DEGRADED", "dref_problems"),
    "postgres write permission": ("postgres", NO_PERMISSION, "DEGRADED", "dref_problems"),
    "postgres disk": ("postgres", FULL_DISK, "READY", '"unavailable"'),
    "postgres synchronous standby": ("postgres", NO_STANDBY, "READY", '"outcome_unknown"'),
    "raft sole node frozen": ("one node", nodes_frozen, "DOWN", "dref_problems"),
    "raft majority frozen": ("three nodes", nodes_frozen, "DOWN", "dref_problems"),
    "raft majority out of disk": ("three nodes", nodes_out_of_disk, "DOWN", "dref_problems"),
    "raft wrong secrets": ("three nodes", nodes_with_other_secrets, "DOWN", "dref_problems"),
    "raft one of three down": ("three nodes", node_down, "READY", "dref_raft_spare_voters"),
}


@pytest.mark.parametrize(("kind", "failure", "state", "rule"), FAILURES.values(), ids=FAILURES)
def test_a_failure_is_reported_and_health_recovers_without_a_write(start, kind, failure, state, rule):
    site, server = start(kind)
    if state == "STALE":
        site.ask("peek")
    before = site.scrape()
    alert_status = 200 if state == "READY" else 503
    probe_status = 503 if state == "DOWN" else 200
    with contextmanager(failure)(server):
        if failure is not node_down and state != "STALE":
            wait_until(lambda: not site.ask("write"), "a change to fail", PATIENCE)
        wait_until(lambda: site.health() == (alert_status, state), f"the URL for alerts to say {state}", PATIENCE)
        wait_until(lambda: site.health("/health/dref/") == (probe_status, state), "the readiness probe", PATIENCE)
        wait_until(lambda: rule in " ".join(site.firing(before)), f"the rule with {rule} to fire", PATIENCE)
    wait_until(lambda: site.health() == (200, "READY"), "health to recover", PATIENCE)
    wait_until(lambda: not site.firing(site.scrape()), "the alerts to end", PATIENCE)


@pytest.mark.parametrize(("kind", "failure"), [("redis", frozen), ("postgres", stopped), ("one node", nodes_frozen)])
def test_the_first_lock_of_a_process_is_lost_between_two_scrapes(start, kind, failure):
    site, server = start(kind, timeout=2)
    before = site.scrape()
    site.tell("hold_until_lost")
    site.wait_for_event("held", "the lock")
    with contextmanager(failure)(server):
        site.wait_for_event("lost", "its loss")
    wait_until(lambda: "dref_locks_lost_total" in " ".join(site.firing(before)), "the rule to fire", PATIENCE)


@pytest.mark.parametrize("kind", ["redis", "postgres", "raft", "three nodes"])
def test_nothing_fires_on_a_healthy_site_with_cancelled_requests(start, kind):
    site, _ = start(kind, timeout=PATIENCE)
    before = site.scrape()
    for work in ("peek", "write", "take_locks", "cancel_requests"):
        site.ask(work)
    wait_until(lambda: site.health() == (200, "READY"), "the listener to connect", PATIENCE)
    assert any('outcome="error"' in name for name in site.scrape())
    assert site.firing(before) == []


def test_a_stale_listener_does_not_hide_data_loss(start):
    site, server = start("redis")
    site.ask("peek")
    with redis.Redis.from_url(server.url) as admin:
        admin.flushall()
    wait_until(lambda: site.health() == (503, "DEGRADED"), "the loss to be noticed", PATIENCE)
    with contextmanager(NO_SUBSCRIBING)(server):
        wait_until(lambda: site.health("/health/degraded/") == (503, "STALE"), "both states", PATIENCE)
