"""Health reports a backend that takes no events."""

from dref_django import Log
from dref_django.backends.base import Backend, Params
from dref_django.backends.memory import MemoryBackend
from dref_django.core.commands import Read
from dref_django.logs import catalog
from dref_django.monitoring import health
from tests.support.kinds import installed
from tests.support.patience import PATIENCE


class Older(MemoryBackend):
    supports = Backend.supports


def test_a_back_end_without_append_is_degraded():
    _declared = Log("orders")
    with installed(Older(Params())):
        found = health.check()
    assert found.state is health.State.DEGRADED
    assert any("cannot be appended" in reason and "lacks the command Append" in reason for reason in found.reasons)


def test_the_probe_stores_nothing(every_backend):
    _declared = Log("orders")
    assert catalog.why_unsupported(every_backend, PATIENCE) == ()
    assert every_backend.execute([Read(catalog.PROBE)])[0].data is None
