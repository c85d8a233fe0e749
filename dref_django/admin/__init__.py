"""Refs, locks, schedules and the health of backends in Django's admin.

Registered with the default site; `register(site)` adds the same pages to a site of your own. Begin with `urls.py`,
which leads to the file of each page. `editor.py` makes forms from types.
"""

from __future__ import annotations

from django.contrib import admin
from django.contrib.admin import AdminSite

from dref_django.models import Ref, RefFlag, RefSettings

from .urls import EntryAdmin, RefAdmin

__all__ = ["RefAdmin", "register"]


def register(site: AdminSite) -> None:
    """Adds the pages to `site`."""
    site.register(Ref, RefAdmin)
    site.register([RefSettings, RefFlag], EntryAdmin)


register(admin.site)
