"""Imports the `logs.py` of those apps that declare logs or consumers.

Many projects have a `logs.py` for something else, which may configure logging, or fail when it is imported this early.
So a module is imported only if its source looks like a declaration.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from django.apps import apps
from django.utils.module_loading import module_has_submodule

_DECLARES: Final = re.compile(rb"from dref_django[\w.]* import (\([^)]*|.*)\bLog\b|\bdref_django\.Log\b|\.consumer\(")


def import_declaring() -> None:
    for spec in not_imported():
        if any(_DECLARES.search(path.read_bytes()) for path in _files(spec)):
            import_module(spec.name)


def not_imported() -> Iterator[ModuleSpec]:
    """Yields the spec of each app's `logs` module that is not imported yet.

    A folder without `__init__.py` does not count, because it usually holds log files.
    """
    for app in apps.get_app_configs():
        name = f"{app.name}.logs"
        if name not in sys.modules and module_has_submodule(app.module, "logs"):
            spec = find_spec(name)
            if spec is not None and spec.origin is not None:
                yield spec


def _files(spec: ModuleSpec) -> Iterator[Path]:
    within = (path for folder in spec.submodule_search_locations or () for path in Path(folder).rglob("*.py"))
    return (path for path in (Path(spec.origin or ""), *within) if path.is_file())
