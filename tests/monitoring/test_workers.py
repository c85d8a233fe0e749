"""In prometheus-client's multiprocess mode a scrape of any worker shows all of them."""

import json

import pytest

from tests.support.processes import run_python

PROGRAM = """
import collections, json, multiprocessing, os, pathlib, warnings
import django
from django.conf import settings
settings.configure(INSTALLED_APPS=["dref_django"], DREF_METRICS=True, DREF_BACKEND="memory")
django.setup()
from django.test import RequestFactory
from prometheus_client import REGISTRY
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.parser import text_string_to_metric_families
from dref_django import Counter, lock
from dref_django.live.page_counts import tallies
from dref_django.monitoring import metrics, workers
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

warnings.filterwarnings("ignore", ".*fork", DeprecationWarning)
workers.INTERVAL, workers.SILENCE = 0.02, PATIENCE

class Queue:
    def collect(self):
        yield GaugeMetricFamily("shop_queue", "A collector of the project.", value=7)

def scrape():
    families = text_string_to_metric_families(metrics.scrape(RequestFactory().get("/")).content.decode())
    samples = [sample for family in families for sample in family.samples]
    found = collections.Counter()
    for sample in samples:
        found[sample.labels.get("command", sample.name)] += sample.value
    assert len(samples) == len({(sample.name, str(sample.labels)) for sample in samples})
    return found

def work():
    Counter("visits").increment()
    tallies["default"].dropped["rate"] += 1
    with lock(f"report.{os.getpid()}"):
        multiprocessing.Event().wait(FOR_EVER)

REGISTRY.register(Queue())
Counter("visits").increment()  # as a preloading server may, before it forks
others = [multiprocessing.get_context("fork").Process(target=work) for _ in range(2)]
try:
    for other in others:
        other.start()
    wait_until(lambda: scrape().get("dref_locks_held") == 2, "both workers have published", PATIENCE)
    alive = scrape()
finally:
    for other in others:
        other.kill()
        other.join()
for file in pathlib.Path(os.environ["PROMETHEUS_MULTIPROC_DIR"]).glob("*.prom"):
    os.utime(file, (0, 0))
print(json.dumps([alive, scrape()]))
"""


@pytest.mark.trial
def test_counters_and_gauges_add_up_and_a_killed_worker_leaves_only_its_counts(tmp_path, monkeypatch):
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(tmp_path))
    alive, killed = json.loads(run_python(PROGRAM))
    names = ["add", "dref_live_dropped_total", "dref_locks_held", "shop_queue"]
    assert [alive.get(name) for name in names] == [3, 2, 2, 7]
    assert [killed.get(name) for name in names] == [3, 2, 0, 7]


FORK_WHILE_A_SERIES_IS_CREATED = """
import faulthandler, os, threading, warnings
import django
from django.conf import settings
settings.configure(INSTALLED_APPS=["dref_django"], DREF_METRICS=True, DREF_BACKEND="memory")
from prometheus_client import values
from tests.support.patience import PATIENCE

inside, forking = threading.Event(), threading.Event()

def process_id():  # the library calls it under its global lock
    if threading.current_thread().name == "dref-metrics":
        inside.set()
        forking.wait(PATIENCE)
    return os.getpid()

values.ValueClass = values.MultiProcessValue(process_id)
django.setup()
from dref_django.core.process import lifecycle, fork_delays
from dref_django.monitoring import metrics, workers
from prometheus_client import CollectorRegistry

warnings.filterwarnings("ignore", ".*fork", DeprecationWarning)
workers.INTERVAL, fork_delays.LONGEST_WAIT = 0.02, PATIENCE
lifecycle.register(lifecycle.Stage.PROCESS, before_fork=forking.set)
own = metrics.Metrics(CollectorRegistry())
own.workers.start()
assert inside.wait(PATIENCE)
if os.fork() == 0:
    faulthandler.dump_traceback_later(PATIENCE, exit=True)
    own.events.labels("default").inc()
    os._exit(0)
print(os.wait()[1])
"""


@pytest.mark.trial
def test_a_child_can_count_if_it_was_forked_while_the_metrics_were_published(tmp_path, monkeypatch):
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(tmp_path))
    assert run_python(FORK_WHILE_A_SERIES_IS_CREATED) == "0\n"
