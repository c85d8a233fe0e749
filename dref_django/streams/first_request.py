"""Starts the registered callbacks with the first request. Every project loads this module, so it imports none."""

from __future__ import annotations

import sys

from django.core.signals import request_started


def install() -> None:
    request_started.connect(_start_registered, dispatch_uid="dref_django.start_registered")


def _start_registered(**_: object) -> None:
    callbacks = sys.modules.get("dref_django.streams.callbacks")  # not loaded without a ref or a callback
    if callbacks is not None:
        callbacks.start_registered()
