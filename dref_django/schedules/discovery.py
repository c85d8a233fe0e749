"""Imports the `tasks.py` of those apps that declare schedules in it.

That happens when the schedules are first listed, and not at startup: a task queue's app may have to set up its broker
first. Other `tasks.py` are left alone, because they may be slow to import, or need what only workers have.
"""

import logging
import re
from collections.abc import Iterator
from functools import lru_cache
from importlib import import_module
from typing import Final

from django.apps import AppConfig, apps

from dref_django.core.introspection.app_modules import app_modules, modules_matching

logger = logging.getLogger("dref_django")

_DECLARES: Final = re.compile(
    rb"from dref_django[\w.]* import (\([^)]*|.*)\bschedule\b|\bdref_django\.schedule\b|^[ \t]*@(\w+\.)*schedule\(",
    re.MULTILINE,
)
_OF_TESTS: Final = re.compile(r"\.(tests|test_\w*|conftest)(\.|$)")


def import_tasks() -> dict[str, Exception]:
    """Imports the modules, once. Returns the errors of those that failed, by module name."""
    return _import_tasks(tuple(apps.get_app_configs()))


@lru_cache(maxsize=1)
def _import_tasks(installed: tuple[AppConfig, ...]) -> dict[str, Exception]:
    """`installed` is the cache key, because tests change the installed apps."""
    errors = {}
    for name in list(_declaring_modules()):
        try:
            import_module(name)
        except Exception as error:
            logger.exception("dref: the schedules in %s are missing, because it cannot be imported", name)
            errors[name] = error
    return errors


def _declaring_modules() -> Iterator[str]:
    """Leaves out the tests in a package: their schedules must not run, and a server may lack what they import."""
    for spec in app_modules("tasks"):
        for name in modules_matching(spec, _DECLARES):
            if not _OF_TESTS.search(name.removeprefix(spec.name)):
                yield name


def require_tasks() -> None:
    """Imports the modules, and raises the error of one that fails. A scheduler must not run without its schedules."""
    for error in import_tasks().values():
        raise error
