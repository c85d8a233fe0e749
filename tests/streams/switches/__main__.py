"""Starts the sweep. The package must be imported after the scheduler has replaced locks and clocks."""

import os
import sys

import django
from django.conf import settings

from . import scheduler

if os.environ.get("PYTHONHASHSEED") != "0":  # it decides the order of sets of names
    os.execve(sys.executable, sys.orig_argv, {**os.environ, "PYTHONHASHSEED": "0"})  # noqa: S606
scheduler.install()
settings.configure(INSTALLED_APPS=["dref_django"], DREF_BACKEND={"BACKEND": "memory"}, LOGGING_CONFIG=None)
django.setup()

from .sweep import main  # noqa: E402

sys.exit(main())
