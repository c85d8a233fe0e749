"""A process that finds a store without an id, and waits for an order before it creates one."""

import dref_django
from dref_django.backends import get_backend
from dref_django.backends.identity import store_id
from tests.support.children import orders, say


class PausingBackend:
    """Passes batches on to the backend, and pauses after the first one."""

    def __init__(self, backend):
        self._backend = backend
        self._has_paused = False
        self.slot = backend.slot

    def execute(self, commands):
        replies = self._backend.execute(commands)
        if not self._has_paused:
            self._has_paused = True
            say("read", replies[0].data, dref_django.__file__)
            next(orders())
        return replies


def main():
    say("id", store_id.identify(PausingBackend(get_backend())).id)
