"""System checks of the set-ups that lose values, or share them with another site. They stop `migrate`."""

from contextlib import suppress
from typing import Final

from django.core import checks
from django.core.exceptions import ImproperlyConfigured

from dref_django import backends
from dref_django.backends import settings as conf
from dref_django.backends.missing import ADVICE
from dref_django.core.errors.guarded_checks import run_check
from dref_django.limits.checks import check_proxies

from .checks import PROBE_TIMEOUT
from .declarations import needs_backend

RISKS: Final = frozenset(
    ("dref.E021", "dref.E022", "dref.E023", "dref.E028", "dref.E029", "dref.E039", "dref.E111", "dref.E144")
)
"""The errors that do not make further checks fail. So `dref doctor` also reports a loss that they have caused."""


def check_setup() -> list[checks.CheckMessage]:
    messages = run_check(check_proxies)
    with suppress(ImproperlyConfigured):  # dref.E001
        for alias in conf.aliases():
            messages += run_check(_check_backend, alias)
    return messages


def check_separation() -> list[checks.CheckMessage]:
    """Returns errors for the backends that need a `KEY_PREFIX`. A staging site may well have `DEBUG` on."""
    messages = []
    with suppress(ImproperlyConfigured):  # dref.E001
        for alias in filter(conf.lacks_key_prefix, () if conf.is_replaced_in_tests() else conf.aliases()):
            messages += run_check(backends.get_backend(alias).check_separation)
    return messages


def _check_backend(alias: str) -> list[checks.CheckMessage]:
    try:
        backend = backends.get_backend(alias)
    except ImproperlyConfigured:
        return []  # dref.E001
    if backend.is_missing and not conf.is_configured() and needs_backend():
        text = "DREF_BACKEND is not set, so refs and locks cannot be used."
        # docs: `migrate`, `--deploy`: the project declares refs or other shared values, but has no `DREF_BACKEND`
        return [checks.Error(text, hint=ADVICE, id="dref.E005")]
    return backend.check_durability(PROBE_TIMEOUT)
