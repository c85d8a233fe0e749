"""What the kinds share: a kind makes many things, and names the operations that could get slower beside them."""

import asyncio
import itertools
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any, Final

LONG: Final = 3600.0
"""Seconds for leases and heartbeats, so that no background work falls into a measurement."""

type Calls = dict[str, Callable[[], object]]
numbers = itertools.count()


def new_name() -> str:
    """It sorts before the others, which is the worst place in a sorted list."""
    return f"new.{next(numbers)}"


class Kind:
    """The docstring of a subclass names its things."""

    many = 10_000
    is_stored = True
    """False if the things are only in this process, so that one backend stands for all."""
    needs_database = False

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        import dref_django
        from dref_django import backends

        self.dref: Any = dref_django
        self.backend = backends.get_backend()
        self.wait = loop.run_until_complete
        self.kept: list[Any] = []

    @classmethod
    def label(cls) -> str:
        return f"{cls.many:,} {cls.__doc__}"

    @classmethod
    def runs_on(cls, backend: str) -> bool:
        return cls.is_stored or backend == "memory"

    def add(self, some: range) -> None:
        raise NotImplementedError

    def calls(self) -> Calls:
        raise NotImplementedError

    def running(self) -> AbstractContextManager[object]:
        """Is entered around each measurement."""
        return nullcontext()

    def methods(self, thing: Any, **arguments: tuple[Any, ...]) -> Calls:
        """A call of each of these methods with its arguments, and of its async twin if it has one."""
        calls: Calls = {}
        for name, given in arguments.items():
            calls[f"{type(thing).__name__}.{name}"] = partial(getattr(thing, name), *given)
            if twin := getattr(thing, f"a{name}", None):
                calls[f"{type(thing).__name__}.a{name}"] = partial(self._await, twin, *given)
        return calls

    def _await(self, function: Callable[..., Any], *arguments: Any) -> None:
        self.wait(function(*arguments))

    def block(self, name: str, make: Callable[[], Any]) -> Calls:
        """`with` and `async with`."""

        def blocking() -> None:
            with make() as entered:
                bool(entered)  # `once` raises unless it is asked

        async def awaiting() -> None:
            async with make() as entered:
                bool(entered)

        return {name: blocking, f"{name}, async": partial(self._await, awaiting)}

    def stream(self, name: str, make: Callable[[], Any]) -> Calls:
        """Opens a stream, takes its first item and closes it: blocking and async."""

        def blocking() -> None:
            with make() as stream:
                next(stream)

        async def awaiting() -> None:
            async with make() as stream:
                await anext(stream)

        return {name: blocking, f"{name}, async": partial(self._await, awaiting)}
