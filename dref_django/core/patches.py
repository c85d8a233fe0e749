"""Applies and records our monkeypatches. Each one goes through `patch()`, and is in docs/reference/footprint.md."""

from collections.abc import Callable
from functools import update_wrapper
from types import FunctionType, ModuleType
from typing import Any, Final
from weakref import WeakKeyDictionary

applied: Final[WeakKeyDictionary[object, set[tuple[str, object]]]] = WeakKeyDictionary()
"""By class or module: each patched attribute with its `make`, or with None if it was patched on an instance."""


def patch(owner: Any, name: str, make: Callable[..., object], *args: Any, unless_inherited: bool = False) -> None:
    """Replaces the attribute `name` of `owner` with `make(original, *args)`. A missing original is None.

    A class or module gets the patch of each `make` once; with `unless_inherited`, not if a base class has it. Its new
    function takes over the original's name and signature. An instance is patched at each call.
    """
    original = getattr(owner, name, None)
    if not isinstance(owner, (type, ModuleType)):
        applied.setdefault(type(owner), set()).add((name, None))
        setattr(owner, name, make(original, *args))
        return
    owners = owner.__mro__ if unless_inherited else [owner]
    if any((name, make) in applied.get(each, ()) for each in owners):
        return

    def inherited(self: Any, *args: Any, **kwargs: Any) -> Any:
        # Looked up at each call: it depends on the instance's class, and another package may patch it later.
        return getattr(super(owner, self), name)(*args, **kwargs)

    replacement = make(inherited if callable(original) and name not in vars(owner) else original, *args)
    if isinstance(replacement, FunctionType) and original is not None:
        update_wrapper(replacement, original)
    setattr(owner, name, replacement)
    applied.setdefault(owner, set()).add((name, make))
