"""A second site on the same server, whose values and locks no command of the first may read or change."""

from itertools import cycle

from dref_django.core.commands import Acquire, Inspect, Read, Write

LONG = 2**51
"""Microseconds that outlast every test's clock, and the true one."""
VALUES = (bytes(8), 41, b"[60000,9000000000000,1]")
"""Values that an Append, an Add and a Take would change."""


class Bystander:
    """`backend` has another KEY_PREFIX than the backend that is tested."""

    def __init__(self, backend, now):
        self.backend = backend
        self.now = now
        self.expected = {}

    def occupy(self, names, owners):
        """Gives each name a value, and a lock that one of `owners` holds."""
        for name, value, owner in zip(names, cycle(VALUES), cycle(owners)):
            self.backend.execute([Write(name, value)], now=self.now)
            self.backend.execute([Acquire(name, owner, LONG)], now=self.now)
            self.expected[name] = self.state_of(name)

    def state_of(self, name):
        return [self.backend.execute([command], now=self.now) for command in (Read(name), Inspect(name))]

    def assert_unchanged(self):
        assert {name: self.state_of(name) for name in self.expected} == self.expected
