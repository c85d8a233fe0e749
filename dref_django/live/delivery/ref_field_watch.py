"""Watches the ref field at the end of a route. The database says which row's ref that is, and the hub has its value."""

from functools import partial
from typing import Any

from dref_django import backends
from dref_django.live.sources.columns import Cell
from dref_django.live.sources.reached import End
from dref_django.streams.change import RawChange
from dref_django.streams.hub import get_hub

from .column_reader import ColumnWatch
lazy from .fanout import Admission, Fanout


class RefFieldWatch(ColumnWatch):
    """The subscription to a route that ends in a ref field. It moves to another ref when a key on the way changes."""

    def __init__(self, fanout: Fanout, name: str, cell: Cell) -> None:
        super().__init__(fanout, name, cell)
        self.fanout = fanout
        self._subscription: _Subscription | None = None
        self._held: list[Admission] | None = None
        """The pages that wait for the first value of the current ref. None if that has arrived."""

    def take(self, row: dict[str, Any] | None, counted: int, reprs: dict[int, str]) -> RawChange | None:
        change = super().take(row, counted, reprs)
        if change is not None:  # the route leads to no ref any more
            self._unsubscribe()
            self._held = None
        return change

    def _change_to_end(self, end: End) -> RawChange | None:
        if end.ref is None:
            return super()._change_to_end(end)
        self._unsubscribe()
        self._held = self._held or []
        self._subscription = _Subscription(self, end)
        return None

    def admissions(self, began: float) -> list[Admission]:
        due = super().admissions(began)
        if self._held is None:
            return due
        self._held = due
        return []

    def receive(self, subscription: _Subscription, end: End, raw: RawChange) -> None:
        if subscription is self._subscription:  # a change of the former row may still arrive
            self.fanout.push_round([self._derived.loaded(end.loaded(self.name, raw.data))], self._held or [])
            self._held = None

    def close(self) -> None:
        self._unsubscribe()
        super().close()

    def _unsubscribe(self) -> None:
        if self._subscription is not None:
            self._subscription.close()
            self._subscription = None


class _Subscription:
    """Passes the changes of one row's ref from the background loop to the loop of the pages."""

    every = False

    def __init__(self, watch: RefFieldWatch, end: End) -> None:
        self.end = watch.fanout.end
        self._watch = watch
        self._reached = end
        self._hub = get_hub(backends.get_backend(end.ref.using))
        self._hub.add(self, name=end.ref.name).add_done_callback(watch.table.opened)

    def push(self, raw: RawChange) -> None:
        self._watch.fanout.call(partial(self._watch.receive, self, self._reached, raw))

    def close(self) -> None:
        self._hub.remove(self)
