"""The Django app. Nothing connects, starts or is loaded here that a process may never need.

docs/reference/footprint.md lists what it changes in Django.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Mapping
from functools import partial
from importlib import import_module
from typing import Any, Final

from django.apps import AppConfig, apps
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import request_finished, request_started
from django.db import connections
from django.db.models.signals import post_migrate, pre_migrate
from django.utils.module_loading import autodiscover_modules
from django.utils.translation import gettext_lazy

_OBSERVERS: Final = {"DREF_METRICS": "metrics", "DREF_TRACING": "tracing"}
"""Settings that turn on what is off, and not even imported, without them."""


class DrefDjangoConfig(AppConfig):
    name = "dref_django"
    label = "dref_django"
    verbose_name = gettext_lazy("Distributed refs")
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        from .core.hooks import call_chain, current_request
        from .core.parsing import is_on
        from .logs import discovery
        from .tracking import connected

        call_chain.install()
        connected.remember()
        autodiscover_modules("refs", "schedules")  # as the admin finds admin.py: declared, not connected
        discovery.import_declaring()
        request_started.connect(_start_registered, dispatch_uid="dref_django.start_registered")
        request_started.connect(current_request.begin, dispatch_uid="dref_django.requests")
        request_finished.connect(current_request.end, dispatch_uid="dref_django.requests")
        post_migrate.connect(_complete_tables, sender=self, dispatch_uid="dref_django.complete_tables")
        for signal in (pre_migrate, post_migrate):
            signal.connect(_follow_renames, sender=self, dispatch_uid="dref_django.follow_renames")
        if apps.is_installed("django.contrib.auth"):
            from .rollouts import renames

            renames.install()
        checks.register(_check_settings, "dref")
        checks.register(_check_servers, "dref", deploy=True)
        if celery := sys.modules.get("celery.signals"):
            celery.worker_process_shutdown.connect(_end_process, dispatch_uid="dref_django.end_process")
        for setting, module in _OBSERVERS.items():
            if is_on(setting, getattr(settings, setting, False)):
                _enable(setting, module)
        has_ref_fields = "dref_django.fields.lifecycle.inserts" in sys.modules
        if has_ref_fields and apps.is_installed("rest_framework"):
            from .fields.integrations import rest_framework

            rest_framework.register()
        if aliases := _aliases_that_may_be_raft():
            from .core.process.serving import when_serving

            when_serving(partial(_join_clusters, aliases))


def _enable(setting: str, module: str) -> None:
    try:
        import_module(f"dref_django.monitoring.{module}").enable()
    except ImportError as error:
        extra = {"metrics": "metrics", "tracing": "otel"}[module]
        raise ImproperlyConfigured(f'{setting} needs pip install "dref-django[{extra}]": {error}') from error


def _aliases_that_may_be_raft() -> list[str]:
    """Reads the settings by hand, so that no back end is imported for it. The system checks report mistakes."""
    several = getattr(settings, "DREF_BACKENDS", None)
    entries = {"default": getattr(settings, "DREF_BACKEND", None), **(several if isinstance(several, Mapping) else {})}
    names = {alias: entry.get("BACKEND") if isinstance(entry, Mapping) else entry for alias, entry in entries.items()}
    return [alias for alias, name in names.items() if isinstance(name, str) and _may_be_raft(name)]


def _may_be_raft(name: str) -> bool:
    """By its short name, its URL, or a dotted path."""
    kind, is_url, _ = name.partition("://")
    return "raft" in kind.lower() or (not is_url and "." in kind)


def _join_clusters(aliases: list[str]) -> None:
    from .backends.raft.client.joining import join

    for alias in aliases:
        join(alias)


def _start_registered(**_: Any) -> None:
    """Starts listening with the first request; without a ref or a callback there is nothing to start."""
    streams = sys.modules.get("dref_django.streams.callbacks")
    if streams is not None:
        streams.start_registered()


def _complete_tables(*, using: str = "default", verbosity: int = 1, stdout: Any = None, **_: Any) -> None:
    if connections[using].vendor == "postgresql":
        from .migrations._repair import complete

        complete(connections[using], verbosity, stdout)


def _follow_renames(
    *, signal: Any, plan: Any = None, using: str = "default", verbosity: int = 1, **kwargs: Any
) -> None:
    if plan is None or "dref_django.refs.declared" not in sys.modules:  # `flush` has no plan
        return
    from .fields.renames import migrating

    def report(text: str) -> None:
        if verbosity:
            (kwargs.get("stdout") or sys.stdout).write(f"  {text}\n")

    if signal is pre_migrate:
        migrating.before(plan, kwargs["apps"], using, report)
    else:
        migrating.after(plan, using, report, report if verbosity else logging.getLogger("dref_django").warning)


def _end_process(**_: Any) -> None:
    """Celery's workers run no `atexit` hook."""
    lifecycle = sys.modules.get("dref_django.core.process.lifecycle")
    if lifecycle is not None:
        lifecycle.end_process()


def _check_settings(**kwargs: Any) -> list[checks.CheckMessage]:
    if "django.test.runner" in sys.modules:  # it runs the checks before the first test
        from .testing.rollback import isolate_test_cases

        isolate_test_cases()
    from .limits.checks import check_limits
    from .logs.consumers.checks import check_consumers
    from .monitoring.checks import check_live_settings, check_refs, check_settings
    from .schedules.checks import check_schedules

    return [
        *check_settings(**kwargs),
        *check_refs(**kwargs),
        *check_schedules(**kwargs),
        *check_limits(**kwargs),
        *check_consumers(**kwargs),
        *check_live_settings(**kwargs),
    ]


def _check_servers(**kwargs: Any) -> list[checks.CheckMessage]:
    from .compat.checks import check_stripes
    from .fields.renames.unclaimed import check_unclaimed
    from .limits.checks import check_support
    from .monitoring.checks import check_servers

    messages = check_servers(**kwargs)
    if any(each.is_serious() for each in messages):
        return messages
    return messages + check_stripes() + check_unclaimed() + check_support()
