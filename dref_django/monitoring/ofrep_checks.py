"""A system check of the credentials that the OFREP views accept."""

from __future__ import annotations

from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured


def check_credentials() -> list[checks.CheckMessage]:
    if not hasattr(settings, "DREF_OFREP_KEYS") and not hasattr(settings, "DREF_OFREP_AUTHENTICATION"):
        return []
    from dref_django.live import callers  # needs django.contrib.auth, which other projects may lack

    try:
        callers.configured_keys()
        callers.configured_authentication()
    except ImproperlyConfigured as error:
        # docs: `DREF_OFREP_KEYS` or `DREF_OFREP_AUTHENTICATION` is wrong
        return [checks.Error(str(error), id="dref.E042")]
    return []
