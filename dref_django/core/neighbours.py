"""How the core asks about other projects' packages without naming them. `contrib/__init__.py` fills these tables.

An adapter is a module in `contrib/` whose functions are named after the hooks below. It is imported only in a process
that has imported its package.
"""

import sys
from importlib import import_module
from typing import Any, Final, Literal

type Hook = Literal[
    "choose_scope",  # set `scopes.current`. Called while the models are being loaded, perhaps several times
    "models_loaded",  # before `refs.py` files are imported
    "system_checks",  # (is_deploy) a list of functions that return messages
    "app_ready",  # Django has loaded all apps
    # the process
    "is_master",  # whether it forks without Python's hooks
    "start_in_workers",  # (start) call it in each process that will serve requests or tasks
    "before_each_task",  # (function)
    "thread_started",  # called in each of our threads
    "reset_thread",  # forget what the project's last function has activated on this thread of ours
    "prepare_exit",  # make sure that the exit hooks run. Called again after a fork, and at the first request
    "before_shutdown",  # (function) call it while requests still run, if the exit hooks will not
    "exiting",  # the exit hooks are about to run
    # requests and transactions
    "has_lost_peer",  # whether a client can forge the address that Django sees
    "rolled_back",  # (alias) a transaction has ended with an error that is not a `DatabaseError`
    # the tasks that schedules enqueue
    "copy_of_task",  # (job) if it cannot be sent twice
    "is_eager_task",  # (job) whether it runs while it is enqueued
    "failure_of_task",  # (job, result) its exception or traceback, if it has failed while it was enqueued
    "stores_results",  # (job) whether any host can ask if it has ended
    "ids_of_tasks",  # (result) of a group
    "has_unfinished_task",  # (job, ids)
    # ref fields and templates
    "ref_field_added",  # to a model, perhaps while Django is still importing the models
    "ref_fields_ready",  # Django has loaded all apps, and some have ref fields
    "field_inspected",  # somebody asks for a ref field's internal type
    "form_field_bound",  # (form, name) of a ref field
    "before_raw_save",  # (row, alias)
    "check_model",  # (model) the messages of a system check
    "advice_for_query",  # (field) what to add to the error of a query that names it
    "is_in_cached_component",  # whether the HTML that is being rendered will be cached
]

adapters: Final[dict[str, str]] = {}
"""The path of each adapter, by the module whose import shows that its package is in use."""
on_demand: Final[dict[Hook, dict[str, str]]] = {}
"""The hooks that have their own `adapters`, which other hooks must not import: they load much."""
time_limits: Final[set[str]] = set()
"""The paths of the exceptions with which task queues end a task."""
server_loaders: Final[set[str]] = set()
"""The modules that load the application in a process that is about to serve it."""
lasting_commands: Final[set[str]] = set()
"""The management commands that run until they are stopped."""
brief_commands: Final[set[str]] = set()
"""The management commands that are neither servers nor workers."""
proxy_classes: Final[set[str]] = set()
"""The names of the classes in which monitoring agents wrap functions."""
task_methods: Final = {"aenqueue"}
"""The methods by which we recognise a task."""
route_marks: Final[set[str]] = set()
"""The attributes that show that a function is registered as a view."""
view_packages: Final = {"django."}
"""The prefixes of the modules whose methods many unrelated views inherit."""
proxy_settings: Final[set[tuple[str, str]]] = set()
"""The settings, each with its key, that tell throttles how many proxies to trust."""
descriptor_wrappers: Final[set[str]] = set()
"""The modules whose descriptors only pass on the value of a field's own, which they keep in `descriptor`."""


def ask(hook: Hook, *arguments: Any) -> Any:
    """Calls `hook` of each adapter in use, until one answers with neither None nor False. Returns that, or None."""
    for package, path in on_demand.get(hook, adapters).items():
        if sys.modules.get(package) is not None and (function := getattr(import_module(path), hook, None)):
            answer = function(*arguments)
            if answer is not None and answer is not False:
                return answer
    return None
