"""Prepares and reads the states that several interfaces change: the API, the admin, commands and pages."""

from dref_django import backends
from dref_django.backends.flows import drive
from dref_django.core.commands import Write
from dref_django.refs import catalog, history
from dref_django.schedules import records


def ref_state(ref):
    return lambda: (ref.get(), len(catalog.records(ref.name)))


def flag_state(flag):
    return lambda: (flag.state(), len(flag.history()))


def prepare_flag(flag, percent=None, value=None):
    if percent is not None:
        flag.roll_out(percent=percent)
    if value is not None:
        flag.set(value)


def schedule_state():
    (status,) = records.statuses()
    return bool(status.state.paused_by), len(status.state.requests), status.times and status.times.expression


def log_state(log):
    return lambda: [event.value for event in log.read()]


def store_with_history(name, number):
    """Stores a value as a process does that declares the ref with a history."""
    drive(backends.get_backend(), history.recorded(name, Write(name, number), 10))
