"""Imports the `logs.py` of those apps that declare logs or consumers.

Many projects have a `logs.py` for something else, which may configure logging, or fail when it is imported this early.
So a module is imported only if its source looks like a declaration.
"""

import re
import sys
from collections.abc import Iterator
from importlib import import_module
from importlib.machinery import ModuleSpec
from typing import Final

from dref_django.core.introspection.app_modules import app_modules, modules_matching

_DECLARES: Final = re.compile(rb"from dref_django[\w.]* import (\([^)]*|.*)\bLog\b|\bdref_django\.Log\b|\.consumer\(")


def import_declaring() -> None:
    for spec in not_imported():
        if any(modules_matching(spec, _DECLARES)):
            import_module(spec.name)


def not_imported() -> Iterator[ModuleSpec]:
    """Yields the spec of each app's `logs` module that is not imported yet.

    A folder without `__init__.py` does not count, because it usually holds log files.
    """
    return (spec for spec in app_modules("logs") if spec.name not in sys.modules and spec.origin is not None)
