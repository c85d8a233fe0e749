"""Writers and consumers are killed, replies are lost, the server crashes: the log has each acknowledged event once."""

import itertools
import random
import secrets
from contextlib import ExitStack

import psycopg
import pytest
from redis.crc import key_slot

from dref_django.backends.redis.keys import Keys
from dref_django.logs.pages import open_name
from tests.backends.raft.clusters import KillableWorker
from tests.backends.redis.moving import Migration, has_slot
from tests.faults.labs import RedisLab
from tests.support.effort import repeats
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.proxy import TcpProxy
from tests.support.servers import RedisCluster

pytestmark = pytest.mark.trial

SEED = 20261226
WRITERS = 3
BURST = 16
"""Events of each writer around one fault. Together they fill three pages."""
APPEND = b"x" * 20
TURN = APPEND + b"\0\0\1"
"""The end of one record and the beginning of another: only a request that files a page has that."""
CHECKPOINT = b"consumer:billing"


class LogProcess(KillableWorker):
    module = "tests.faults.log_worker"


class ClusterLab(RedisLab):
    """Each node announces a proxy as its address. `proxy` is that of the node which has the log."""

    def __init__(self, cluster, proxies):
        super().__init__(cluster, proxies[0])
        self._proxies = proxies
        self._slot = key_slot(Keys(self.prefix, 0).entry(open_name("orders")))
        self._find_proxy()

    def _find_proxy(self):
        pairs = zip(self.server.nodes, self._proxies, strict=True)
        self.proxy = next(proxy for node, proxy in pairs if has_slot(node, self._slot))

    def move_slot(self):
        move = Migration(self.server, self._slot)
        for step in (move.start, lambda: move.move_keys(1), move.move_keys, move.finish, self._find_proxy):
            step()


@pytest.fixture
def cluster_lab():
    cluster = RedisCluster(2, appendonly=True)
    with ExitStack() as stack:
        stack.callback(cluster.close)
        proxies = [stack.enter_context(TcpProxy("127.0.0.1", node.port)) for node in cluster.nodes]
        for node, proxy in zip(cluster.nodes, proxies, strict=True):
            node.extra += ["--cluster-announce-port", str(proxy.port)]
        cluster.start()
        for node, proxy in zip(cluster.nodes, proxies, strict=True):
            proxy.lead_to(node.port)  # it takes another if its first choice is in use
        lab = ClusterLab(cluster, proxies)
        stack.callback(lab.close)
        yield lab


class Site:
    """Processes around one log. Each fault strikes while all writers are at work."""

    def __init__(self, lab, folder):
        self.lab, self.folder, self.dice = lab, folder, random.Random(SEED)
        self.table = f"billed_{secrets.token_hex(4)}" if lab.kind == "postgres" else ""
        if self.table:
            with psycopg.connect(lab.url) as connection:
                connection.execute(f"CREATE TABLE {self.table} (id serial, number integer)")
        self.processes = []
        self.reader = self._start()
        self.reader.ask("follow")
        self.reader.ask("write", writer="first", count=1)
        self.reader.wait_for_event("followed", "the first event")
        self.writers = [self._start() for _ in range(WRITERS)]
        self.consumers = [self._start_consumer() for _ in range(2)]

    def _start(self):
        self.processes.append(self.lab.worker(proxied=True, kind=LogProcess))
        return self.processes[-1]

    def _start_consumer(self):
        consumer = self._start()
        consumer.ask("consume", folder=str(self.folder), table=self.table)
        return consumer

    def write(self, meanwhile=lambda: None):
        marks = {writer: writer.mark() for writer in self.writers}
        orders = {writer: writer.tell("write", writer=self.processes.index(writer), count=BURST) for writer in marks}
        one, appends, goal = self.dice.choice(self.writers), itertools.count(), self.dice.randrange(BURST // 3)
        one.wait_for(lambda line: "label" in line and next(appends) == goal, "some appends", after=marks[one])
        meanwhile()
        for writer, order in orders.items():
            if not writer.is_dead:
                writer.wait_for(lambda line, order=order: line.get("id") == order, "the end of its appends")

    # --- faults ---------------------------------------------------------------------------------------------------

    def lose_messages(self):
        for drop in (self.lab.proxy.drop_replies, self.lab.proxy.drop_requests):
            traps = [drop(request) for request in (TURN, APPEND, APPEND, CHECKPOINT, CHECKPOINT)]
            self.write()
            assert all(trap.wait(PATIENCE) for trap in traps)

    def kill_writer(self):
        victim = self.dice.choice(self.writers)
        self.write(victim.kill)
        self.writers[self.writers.index(victim)] = self._start()

    def kill_consumer(self):
        def waiting():
            return [each for each in self.consumers if each.lines("waits for its kill")]

        for moment in ("before", "after", "committed") if self.table else ("before", "after"):
            (self.folder / moment).touch()
            self.write()
            wait_until(lambda: bool(waiting()), f"a consumer to come to the moment {moment!r}", PATIENCE)
            (victim,) = waiting()
            victim.kill()
            self.consumers[self.consumers.index(victim)] = self._start_consumer()

    def crash_server(self):
        self.write(lambda: (self.lab.server.kill(), self.lab.server.start()))

    def move_slot(self):
        self.write(self.lab.move_slot)

    # --- what came of it ------------------------------------------------------------------------------------------

    def reports(self, outcome):
        return [process.lines(outcome) for process in self.processes]

    def handled(self):
        """The numbers of the events, in the order in which consumers have handled them."""
        if not self.table:
            return [int(line) for line in (self.folder / "handled").read_text().split("\n")[:-1]]
        with psycopg.connect(self.lab.url) as connection:
            return [number for (number,) in connection.execute(f"SELECT number FROM {self.table} ORDER BY id")]  # noqa: S608

    def wait_until_handled(self, number):
        for goal in (*range(1, number, 100), number):  # in steps, so that a slow machine has time
            wait_until(lambda goal=goal: max(self.handled(), default=0) >= goal, f"event {goal} handled", PATIENCE)


@pytest.mark.parametrize("kind", ["redis", "cluster", "postgres", "raft"])
def test_no_acknowledged_event_is_missing_doubled_or_out_of_order(kind, request, tmp_path):
    (tmp_path / "handled").touch()
    site = Site(request.getfixturevalue(f"{kind}_lab"), tmp_path)
    faults = [site.lose_messages, site.kill_writer, site.kill_consumer, site.crash_server] * repeats(2)
    faults += [site.move_slot] * (kind == "cluster")
    site.dice.shuffle(faults)
    for fault in faults:
        fault()
    site.write()

    stored = site.reader.ask("read")
    numbers, positions, labels = zip(*stored, strict=True)
    assert numbers == tuple(range(1, len(stored) + 1))
    assert "a gap" not in labels
    assert len(set(labels)) == len(labels), "an event is stored twice"
    place_of = {event: place for place, event in enumerate(zip(labels, positions, strict=True))}
    for acknowledged in site.reports("acknowledged"):
        places = [place_of.get((line["label"], line["position"])) for line in acknowledged]
        assert None not in places, "an acknowledged event is not at its position"
        assert places == sorted(places), "the events of a writer are out of order"
    assert sum(map(len, site.reports("acknowledged"))) > BURST * len(faults)
    assert not {line["label"] for line in itertools.chain(*site.reports("refused"))} & set(labels)

    site.reader.wait_for_event("followed", "the last event", shown=stored[-1])
    assert [line["shown"] for line in site.reader.lines("followed")][: len(stored)] == stored

    site.wait_until_handled(len(stored))
    handled = site.handled() if site.table else list(dict.fromkeys(site.handled()))  # exactly, or at least once
    assert tuple(handled[: len(stored)]) == numbers
