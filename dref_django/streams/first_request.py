"""Starts the registered callbacks with the first request. Every project loads this module, so it imports little."""

import sys

from dref_django.core.hooks.first_request import at_each_request


def install() -> None:
    at_each_request(_start_registered)


def _start_registered() -> None:
    # The module is not loaded without a ref or a callback, and another request's thread may still be importing it.
    if start_registered := getattr(sys.modules.get("dref_django.streams.callbacks"), "start_registered", None):
        start_registered()
