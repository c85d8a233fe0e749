"""Makes an OpenTelemetry span for every exchange with a backend (extra `otel`). Off, at no cost, unless you set:

    DREF_TRACING = True

Spans are named `dref read`, `dref write`, `dref acquire` ... and are children of whatever span is current. Attributes:
`dref.alias`, `dref.operation`, `dref.names` (the first few), `dref.commands` (how many), `dref.outcome`.
"""

import time
from typing import Final

from opentelemetry import trace
from opentelemetry.trace import SpanKind, Status, StatusCode, TracerProvider

from dref_django.backends import observing
from dref_django.backends.base import Executed

MOST_NAMES: Final = 5


class Tracing:
    def __init__(self, provider: TracerProvider | None) -> None:
        self._tracer = trace.get_tracer("dref_django", tracer_provider=provider)

    def observe(self, batch: Executed) -> None:
        operation = observing.operation(batch.commands)
        began = time.time_ns() - int(batch.seconds * 1e9)
        span = self._tracer.start_span(f"dref {operation}", kind=SpanKind.CLIENT, start_time=began)
        if span.is_recording():
            names = [name for command in batch.commands[:MOST_NAMES] if (name := getattr(command, "name", ""))]
            span.set_attributes(
                {
                    "dref.alias": batch.backend.params.alias,
                    "dref.operation": operation,
                    "dref.names": names,
                    "dref.commands": len(batch.commands),
                }
            )
        if batch.error is not None:
            span.record_exception(batch.error)
            span.set_status(Status(StatusCode.ERROR, type(batch.error).__name__))
        elif batch.replies:
            span.set_attribute("dref.outcome", sorted({reply.status.name.lower() for reply in batch.replies}))
        span.end()


_enabled: Tracing | None = None


def enable(provider: TracerProvider | None = None) -> None:
    """Starts tracing, to `provider` or the global one. Called for the setting `DREF_TRACING`."""
    global _enabled
    if _enabled is None:
        _enabled = Tracing(provider)
        observing.add(_enabled.observe)


def disable() -> None:
    global _enabled
    if _enabled is not None:
        observing.remove(_enabled.observe)
        _enabled = None
