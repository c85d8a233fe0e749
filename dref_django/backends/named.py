"""The base class and the registry of logs, series and limits, which are each declared under a name on a backend."""

import itertools
from typing import Any, ClassVar, Final
from weakref import WeakValueDictionary

from dref_django import backends
from dref_django.core.commands import check_name
from dref_django.exceptions import InvalidName

from .base import DEFAULT_ALIAS
from .flows import Flow, adrive, drive

LONGEST_NAME: Final = 100
"""The maximum length of a name, in characters. It becomes part of longer names, such as those of the stored entries."""


class Named:
    """The base class of logs, series and limits: has a name and a backend alias, and runs flows on that backend."""

    _kind: ClassVar[str]
    """The name of the public class, for messages."""
    _namesakes: object
    """The registry's group of all objects with this name. Only this reference keeps the group alive."""

    def __init__(self, name: str, using: str) -> None:
        self.name = checked_name(self._kind.lower(), name)
        self.using = using

    def __repr__(self) -> str:
        return self._spelt()

    def __getstate__(self) -> dict[str, Any]:
        """Returns the attributes to copy or pickle. Omits the link to the `Registry`, since a copy is not declared."""
        return {name: value for name, value in vars(self).items() if name != "_namesakes"}

    def _spelt(self, *more: str) -> str:
        arguments = [repr(each) for each in (self.name, *more)]
        if self.using != DEFAULT_ALIAS:
            arguments.append(f"using={self.using!r}")
        return f"{self._kind}({', '.join(arguments)})"

    def _run[R](self, flow: Flow[R]) -> R:
        return drive(backends.get_backend(self.using), flow)

    async def _arun[R](self, flow: Flow[R]) -> R:
        return await adrive(backends.get_backend(self.using), flow)


class Registry[N: Named]:
    """The logs, series or limits that this process has declared. Each is listed until it is garbage-collected."""

    def __init__(self) -> None:
        self._groups: WeakValueDictionary[tuple[str, str], WeakValueDictionary[int, N]] = WeakValueDictionary()
        self._numbers = itertools.count()

    def add(self, declared: N) -> None:
        """Registers `declared`. Call this last in its constructor, because other threads may use it from now on."""
        group = self._groups.setdefault((declared.using, declared.name), WeakValueDictionary())
        group[next(self._numbers)] = declared
        declared._namesakes = group

    def named(self, name: str, using: str) -> list[N]:
        """Returns the objects declared with this name and alias, the oldest first. Other names do not slow it down."""
        group = self._groups.get((using, name))
        return [] if group is None else _living(group)

    def all(self) -> list[N]:
        """Returns all declared objects, of all backends. For each backend and name, the oldest comes first."""
        return [declared for group in _living(self._groups) for declared in _living(group)]


def checked_name(kind: str, name: str) -> str:
    if len(check_name(name)) > LONGEST_NAME:
        raise InvalidName(f"the name of a {kind} may have at most {LONGEST_NAME} characters; this one has {len(name)}")
    return name


def _living[V](table: WeakValueDictionary[Any, V]) -> list[V]:
    """Returns the values of a weak dictionary. Its `values()` would fail if another thread added an item meanwhile."""
    return [value for reference in table.valuerefs() if (value := reference()) is not None]
