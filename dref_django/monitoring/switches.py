"""Turns on metrics and tracing if the settings ask for them. Otherwise they are not even imported."""

from importlib import import_module

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from dref_django.core.parsing import is_on


def apply() -> None:
    _enable_if_on("DREF_METRICS", "metrics", extra="metrics")
    _enable_if_on("DREF_TRACING", "tracing", extra="otel")


def _enable_if_on(setting: str, module: str, extra: str) -> None:
    if not is_on(setting, getattr(settings, setting, False)):
        return
    try:
        import_module(f"dref_django.monitoring.{module}").enable()
    except ImportError as error:
        raise ImproperlyConfigured(f'{setting} needs pip install "dref-django[{extra}]": {error}') from error
