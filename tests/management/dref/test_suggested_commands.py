"""A command that a message suggests works when it is pasted into a shell."""

import shlex

import pytest

from dref_django import Log, backends, schedule
from dref_django.core.commands import Write
from dref_django.fields.renames.unclaimed import Unclaimed
from dref_django.logs.consumers import dead_letters, reports, states
from dref_django.logs.consumers.checkpoints import checkpoint_name
from dref_django.logs.consumers.testing import consume
from dref_django.logs.log import undeclared
from dref_django.schedules import declared, records
from tests.logs.consumers.conftest import billing, deploy, state
from tests.management.conftest import dref
from tests.support.kinds import installed, make
from tests.support.own_logs import own_logs  # noqa: F401

NAME = "Ann's orders"


@pytest.fixture(params=["default", "second store"])
def using(request, settings):
    settings.DREF_BACKENDS = {"default": "memory", "second store": "memory"}
    del settings.DREF_BACKEND
    with installed(make("memory", request)), installed(make("memory", request), "second store"):
        yield request.param


def arguments(message):
    """Returns what a shell would pass to `manage.py dref` for the first command in a message."""
    return shlex.split(message.split("`")[1].removeprefix("manage.py dref"))


def paste(message):
    outcome = dref(*arguments(message))
    assert outcome.code == 0, outcome.err


def test_undeclared_schedule(using, monkeypatch):
    monkeypatch.setattr(declared, "DECLARED", [])
    schedule(every=5, name=NAME, using=using)(print)
    records.pause(NAME, "ann")
    declared.DECLARED.clear()
    paste(dref("schedules", "--using", using).err)


def test_undeclared_consumer(using, caplog):
    log = Log(NAME, using=using)
    consume(billing(log))
    deploy()
    reports.undeclared(log)
    paste(caplog.messages[-1])


def test_consumer_of_an_undeclared_log(using, monkeypatch):
    monkeypatch.setattr(states, "GRACE", -1)
    former = undeclared(NAME, using)
    consume(billing(former))
    former.append(1)
    deploy()
    billing(Log("renamed", using=using))
    (message,) = states.why_stranded(using)
    paste(message)


def test_consumer_at_a_gap(using):
    log = Log(NAME, using=using)
    log.append(1)
    consume(billing(log))
    log.clear()
    log.append(2)
    paste(state(log).stopped)


def test_damaged_checkpoint(using):
    log = Log(NAME, using=using)
    billing(log)
    backends.get_backend(using).execute([Write(checkpoint_name(NAME, "billing"), b"\xc1")])
    paste(state(log).stopped.replace("POSITION", "oldest"))


def test_full_dead_letter_log(using, monkeypatch, caplog):
    monkeypatch.setattr(dead_letters, "KEEP", 1)
    log = Log(NAME, using=using)
    log.append(1)
    log.append(2)
    handler = billing(log, bad=[1, 2], tries=1)
    consume(handler, raise_errors=False)
    with pytest.raises(RuntimeError, match="cannot bill 2"):
        consume(handler)
    paste(next(message for message in caplog.messages if "cannot dead-letter" in message))
    assert state(log).asked == 1


def test_values_under_a_former_name():
    assert arguments(Unclaimed("old name", [NAME]).hint) == ["rename", "old name", NAME]


def test_values_in_a_former_backend():
    hint = Unclaimed(NAME, [], using=("old store", "new store")).hint
    assert arguments(hint) == ["rename", NAME, NAME, "--from-backend", "old store"]
