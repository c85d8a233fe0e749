"""Links the results of `copy.copy()` and `copy.deepcopy()` to the model instance that they were copied from.

Before that source changes a stored value, its copies get the old one (`lifecycle/copies.py`). Copying itself reads
nothing: it must work in an outage, and the rows of `setUpTestData()` must go on following the backend.

On an instance's `_state`, `ref_copies` has its copies, and `ref_sources` the sets in which it is a copy.
"""

import copy
import weakref
from collections.abc import Callable
from typing import Any

from django.db import models


class _Copies:
    """The living copies of one instance, including copies of those."""

    def __init__(self) -> None:
        self.rows: weakref.WeakValueDictionary[int, models.Model] = weakref.WeakValueDictionary()

    def __reduce__(self) -> Any:
        """Pickles as an empty tuple, because an unpickled instance has no copies."""
        return tuple, ()


class _Sources(list[weakref.ref[_Copies]]):
    def __reduce__(self) -> Any:
        return tuple, ()


def of(row: models.Model) -> list[models.Model]:
    """Returns the instance's living copies."""
    copies = vars(row._state).get("ref_copies")
    if not copies:
        return []
    # Not `values()`, because another thread may add a copy meanwhile.
    return [each for reference in copies.rows.valuerefs() if (each := reference()) is not None]


def install(model: Any) -> None:
    """Gives the model a `__copy__` and a `__deepcopy__`. They call those that the model already has."""
    for name, default in (("__copy__", _shallow_copy), ("__deepcopy__", _deep_copy)):
        setattr(model, name, _linking(model, name, default))


def unlinked_copy[M: models.Model](row: M) -> M:
    """Returns a shallow copy for our own use, which no change of `row` has to consider."""
    made: M = _shallow_copy(row)
    vars(made._state).pop("ref_copies", None)
    return made


def _linking(model: Any, name: str, default: Callable[..., Any]) -> Callable[..., Any]:
    own = vars(model).get(name)

    def method(self: Any, *args: Any) -> Any:
        inherited = None if own else getattr(super(model, self), name, None)
        made = inherited(*args) if inherited else (own or default)(self, *args)
        if isinstance(made, models.Model) and made._state is not self._state:
            _link(self, made)
        return made

    return method


def _link(source: Any, made: Any) -> None:
    if not vars(source._state).get("ref_copies"):
        source._state.ref_copies = _Copies()
    earlier = [reference() for reference in vars(source._state).get("ref_sources", ())]
    sets = [each for each in (*earlier, source._state.ref_copies) if each is not None]
    for each in sets:
        each.rows[id(made)] = made
    made._state.ref_sources = _Sources(map(weakref.ref, sets))
    vars(made._state).pop("ref_copies", None)


def _shallow_copy(row: Any) -> Any:
    make, arguments, state, *_ = row.__reduce_ex__(4)
    made = make(*arguments)
    made.__setstate__(state)
    return made


def _deep_copy(row: Any, memo: dict[int, Any]) -> Any:
    make, arguments, state, *_ = row.__reduce_ex__(4)
    made = memo[id(row)] = make(*copy.deepcopy(arguments, memo))
    made.__setstate__(copy.deepcopy(state, memo))
    return made
