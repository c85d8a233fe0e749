"""Decides the role of this process: a test, a command, a server or worker, or the master that forks those.

The evidence is the command line, the call stack while Django is set up, and what `contrib/` knows of other programs.
"""

import hashlib
import os
import sys
import traceback
from collections.abc import Callable, Sequence
from functools import cache
from pathlib import PurePath
from typing import Final

from django.apps import apps
lazy from django.core import management
lazy from django.utils.autoreload import DJANGO_AUTORELOAD_ENV

from dref_django.core import neighbours
lazy from dref_django.core.hooks.first_request import at_first_request

DJANGO_PROGRAMS: Final = frozenset(("manage", "django-admin", "django", "django_test_manage"))  # the last is PyCharm's
PYTEST_PROGRAMS: Final = frozenset(("pytest", "py.test"))
LASTING_COMMANDS: Final = frozenset(("runserver", "dref node", "dref schedule", "dref consume"))
BRIEF_COMMANDS: Final = frozenset((
    "changepassword", "clearsessions", "collectstatic", "createsuperuser", "dref", "findstatic", "help",
    "remove_stale_contenttypes", "version",
))  # fmt: skip
"""Commands that are neither servers nor workers, besides those of `django.core`."""
TEST_FAMILY: Final = "DREF_TEST_FAMILY"
"""The environment variable by which a test run tells its children of `multiprocessing` that they belong to it."""

# A copy, because a script may replace `sys.argv` to run tests after it has used the site's values.
ARGUMENTS: Final = tuple(sys.argv)

_is_serving = False


@cache  # each request of a quiet worker asks
def _program(*arguments: str) -> str:
    """Returns the name of the script without its extension, or that of the package after `python -m`."""
    path = PurePath(*arguments[:1])
    if path.name == "__main__.py":
        return path.parent.name
    return path.name.removesuffix(".py").removesuffix(".exe")


def _command() -> tuple[str, ...]:
    """Returns the management command as which this process was started, with its arguments, or else nothing."""
    return (ARGUMENTS[1:] or ("help",)) if _program(*ARGUMENTS) in DJANGO_PROGRAMS else ()


# --- tests --------------------------------------------------------------------------------------------------------


def is_test_command() -> bool:
    """Whether this process is Django's own `manage.py test`, or one of its `--parallel` workers."""
    if _command()[:1] != ("test",):
        return False
    if _is_child() and "django.test.runner" not in sys.modules:  # a test has spawned it, and it inherits `sys.argv`
        return False
    return not apps.apps_ready or not _may_be_another_command()


def is_test_server() -> bool:
    """Whether this process is `manage.py testserver`, which loads fixtures into a test database."""
    return _command()[:1] == ("testserver",)


def has_runner_started() -> bool:
    """Whether our pytest plugin is loaded, or Django's test runner has created `mail.outbox`."""
    return "dref_django.testing.pytest_plugin" in sys.modules or (
        "django.test.runner" in sys.modules and has_test_environment()
    )


def has_test_environment() -> bool:
    """Whether Django's `setup_test_environment()` has been called."""
    return hasattr(sys.modules.get("django.core.mail"), "outbox")


def adopt_children() -> None:
    """Makes this test run include its children of `multiprocessing`, which start as new interpreters."""
    os.environ[TEST_FAMILY] = _family()


def is_child_of_tests() -> bool:
    """Whether a test run has started this process through `multiprocessing`, and not as a program of its own."""
    return _is_child() and os.environ.get(TEST_FAMILY) == _family()


def _family() -> str:
    """Returns a text that only a program and its children of `multiprocessing` have in common."""
    import multiprocessing

    return hashlib.sha256(multiprocessing.current_process().authkey).hexdigest()[:16]


def is_pytest() -> bool:
    """Whether this process was started as pytest, unlike a script that calls `pytest.main()`."""
    return _program(*ARGUMENTS) in PYTEST_PROGRAMS


def _is_child() -> bool:
    multiprocessing = sys.modules.get("multiprocessing")
    # Not `parent_process()`, which is still None while a spawned child imports its modules.
    return multiprocessing is not None and multiprocessing.current_process().name != "MainProcess"


def _may_be_another_command() -> bool:
    """Whether an app replaces the command `test`, or it may name an environment, as in `manage.py test migrate`."""
    commands = management.get_commands()
    return commands["test"] != "django.core" or any(word in commands and word != "test" for word in ARGUMENTS[2:3])


# --- commands -----------------------------------------------------------------------------------------------------


def is_short_lived() -> bool:
    """Whether this process is an interactive interpreter, or a management command that is not known to last."""
    return hasattr(sys, "ps1") or bool(sys.flags.interactive) or (bool(_command()) and not is_lasting_command())


def is_lasting_command() -> bool:
    """Whether this process is a management command that runs until it is stopped."""
    names = {" ".join(_command()[:1]), " ".join(_command()[:2])}
    return not names.isdisjoint(LASTING_COMMANDS | neighbours.lasting_commands)


def is_reloader(command: Sequence[str]) -> bool:
    """Whether this process only starts and restarts the server of `runserver`, if it runs `command`."""
    is_server = "--noreload" in command or os.environ.get(DJANGO_AUTORELOAD_ENV) == "true"
    return command[0] == "runserver" and not is_server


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


def is_brief(command: Sequence[str]) -> bool:
    """Whether `command`, such as `migrate`, is known to be neither a server nor a worker."""
    name = command[0]
    if name == "runserver":
        return is_reloader(command)
    of_django = management.find_commands(str(PurePath(management.__file__).parent))
    return name.startswith("-") or name in {*BRIEF_COMMANDS, *neighbours.brief_commands, *of_django}


# --- servers, workers and their master ----------------------------------------------------------------------------


def is_master() -> bool:
    """Whether this process forks workers without Python's hooks, as under uWSGI. A busy thread can then hang them."""
    return bool(neighbours.ask("is_master"))


def is_loaded_by_server() -> bool:
    """Whether the caller runs while a known server loads the application, in the process that will serve it."""
    frames = traceback.walk_stack(sys._getframe())
    return any(frame.f_globals.get("__name__") in neighbours.server_loaders for frame, _ in frames)


def when_serving(start: Callable[[], None]) -> None:
    """Calls `start`, now or later, in each process that serves requests or tasks. Call it during Django's setup.

    Django has no signal for the start of a server. Known servers are recognised while they load the application, all
    others at their first request. A process that only forks workers does not count: a thread that is busy during a fork
    can leave a lock taken in the child. `start` may be called more than once, and must not raise.
    """
    at_first_request(start)
    if is_loaded_by_server():
        start()
    neighbours.ask("start_in_workers", start)


def note_serving() -> None:
    """Records that this process serves requests or tasks."""
    global _is_serving
    _is_serving = True


def runs_site_code() -> bool:
    """Whether this process is a server or worker of the site, and not just a Raft node."""
    return _is_serving or (is_lasting_command() and _command()[:2] != ("dref", "node"))
