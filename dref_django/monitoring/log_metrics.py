"""The metrics of logs and their consumers."""

from collections.abc import Callable, Iterator
from typing import Final

from django.core.exceptions import ImproperlyConfigured
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric

from dref_django import backends
from dref_django.core.commands import Append, Command, Write
from dref_django.exceptions import DRefError, InvalidValue
from dref_django.logs.consumers.declared import consumers
from dref_django.logs.consumers.states import ConsumerState, declared_states
from dref_django.logs.pages import PREFIX, LogPage, log_of, open_name

from .health import ping

LABELS: Final = ("alias", "log", "consumer")
GAUGES: Final[dict[str, tuple[str, Callable[[ConsumerState], float]]]] = {
    "lag_events": ("Events that the consumer has yet to handle.", lambda state: state.lag),
    "lag_seconds": ("Age of the oldest event that the consumer has yet to handle.", lambda state: state.lag_seconds),
    "running": ("1 when the consumer is running on some host.", lambda state: state.holder is not None),
    "stopped": ("1 when the consumer needs an operator, for example at a gap.", lambda state: bool(state.stopped)),
    "tries": (
        "Failed attempts at the consumer's current event.",
        lambda state: state.failure.tries if state.failure else 0,
    ),
    "set_aside": ("Dead-lettered events that wait for an operator.", lambda state: state.aside),
}


def is_event(command: Command) -> bool:
    """Whether the command adds an event to a log: an `Append`, or a `Write` that starts a log page with an event."""
    if not isinstance(command, Write) or not command.name.startswith(PREFIX):
        return isinstance(command, Append)
    log = log_of(command.name)
    if log is None or command.name != open_name(log) or not isinstance(command.data, bytes):
        return False
    try:
        return LogPage.of(log, command.data).last_key == command.op
    except InvalidValue:  # a restore writes whatever the backup has
        return False


def consumer_metrics() -> Iterator[Metric]:
    """Yields the metrics of consumers, skipping unreachable backends. They cover all hosts, so scrape one process."""
    gauges = {name: GaugeMetricFamily(f"dref_consumer_{name}", GAUGES[name][0], labels=LABELS) for name in GAUGES}
    failures = CounterMetricFamily("dref_consumer_failures", "Failed attempts, on all hosts.", labels=LABELS)
    for alias in sorted({each.log.using for each in consumers()}):
        try:
            ping(backends.get_backend(alias))  # a scrape must not wait for long
            found = declared_states(alias)
        except DRefError, ImproperlyConfigured:  # `dref_problems` reports it
            continue
        for state in found:
            labels = [alias, state.log.name, state.name]
            failures.add_metric(labels, state.failures)
            for name, (_, value_of) in GAUGES.items():
                gauges[name].add_metric(labels, float(value_of(state)))
    yield from (*gauges.values(), failures)
