"""Every public feature that takes a name checks it in a tenant. tests/ecosystem has the real packages."""

import inspect

import pytest
from django.core.exceptions import ImproperlyConfigured

import dref_django as dref
from dref_django.backends import scopes


def entered(manager):
    with manager:
        pass


USES = {
    "BufferedCounter": lambda name: dref.BufferedCounter(name, flush_interval=1).increment(),
    "Counter": lambda name: dref.Counter(name).increment(),
    "DRef": lambda name: dref.DRef(name, default=0).peek(),
    "Election": lambda name: dref.Election(name).leader(),
    "Flag": lambda name: dref.Flag(name).set(True),
    "Limit": lambda name: dref.Limit(name, "1/h").take("key"),
    "Lock": lambda name: entered(dref.Lock(name)),
    "Log": lambda name: dref.Log(name).append(1),
    "Partitions": lambda name: entered(dref.Partitions(name, 2)),
    "Presence": lambda name: dref.Presence(name).join("ann"),
    "ReadWriteLock": lambda name: entered(dref.ReadWriteLock(name).read()),
    "Semaphore": lambda name: entered(dref.Semaphore(name, 2)),
    "Series": lambda name: dref.Series(name).add(),
    "lock": lambda name: entered(dref.lock(name)),
    "once": lambda name: dref.once(name, key="key").run(int),
    "watch": dref.watch,
}
EXEMPT = {
    "limit": "adds the visitor's schema itself",
    "schedule": "runs outside any tenant",
    "track": "its counter tells nothing of a row",
}


class InAcme(scopes.Scope):
    restricts_names = True

    def active(self):
        return "acme"


def takes_a_name(feature):
    if isinstance(feature, type) and issubclass(feature, BaseException):
        return False
    return not {"name", "names", "pattern"}.isdisjoint(inspect.signature(feature).parameters)


def test_each_feature_that_takes_a_name_is_listed():
    """If this fails for a new feature, get its backend from `scopes.backend_for()`, and add it to `USES`."""
    assert {name for name in dref.__all__ if takes_a_name(getattr(dref, name))} == USES.keys() | EXEMPT.keys()


@pytest.mark.parametrize("feature", USES)
def test_name_needs_the_schema(feature, monkeypatch):
    monkeypatch.setattr(scopes, "current", InAcme())
    with pytest.raises(ImproperlyConfigured, match="all tenants would share it"):
        USES[feature](f"scopes.{feature}")
