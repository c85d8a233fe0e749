"""Finds out whether a management command is loading the project. All of them run `AppConfig.ready()`."""

import os
import sys
import traceback
from pathlib import Path
from typing import Final

from django.apps import apps
from django.core import management
from django.utils.autoreload import DJANGO_AUTORELOAD_ENV

BRIEF: Final = frozenset(
    [
        "changepassword",
        "clearsessions",
        "collectstatic",
        "createsuperuser",
        "dref",
        "findstatic",
        "help",
        "remove_stale_contenttypes",
        "shell_plus",
        "version",
    ]
)
"""Commands that are neither servers nor workers, besides those of `django.core`."""


def loading_command() -> list[str]:
    """Returns the management command and its arguments if it is running setup or checks in this thread, else `[]`."""
    frames = [frame for frame, _ in traceback.walk_stack(sys._getframe())]
    is_checking = any(frame.f_globals.get("__name__") == "django.core.checks.registry" for frame in frames)
    if apps.ready and not is_checking:
        return []
    for frame in frames:
        if frame.f_code is management.ManagementUtility.execute.__code__:
            return list(frame.f_locals["self"].argv[1:]) or ["help"]
    return []


def is_brief(command: list[str]) -> bool:
    """Whether `start_schedules` must do nothing while this `manage.py` command, such as `migrate`, loads the project.

    That applies to the commands of `django.core` and in `BRIEF`, but for `runserver` only to its reloader process.
    """
    name = command[0]
    if name == "runserver":
        return "--noreload" not in command and os.environ.get(DJANGO_AUTORELOAD_ENV) != "true"
    return (
        name in BRIEF or name.startswith("-") or name in management.find_commands(str(Path(management.__file__).parent))
    )
