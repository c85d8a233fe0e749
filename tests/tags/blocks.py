"""Renders `{% dref_block %}`, and reads the states that it writes."""

import json
import re
from html import unescape

from django.template import engines

from dref_django import backends
from dref_django.streams.hub import get_hub
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

REFRESH = {"DRef-Refresh": "abc"}


def render(source, request=None, **context):
    return engines["django"].from_string("{% load dref %}" + source).render(context, request)


def wait_until_near(ref):
    """A process that has no copy of a ref lets pages refresh once more."""
    hub = get_hub(backends.get_backend(ref.using))
    wait_until(lambda: hub.copy_of(ref.name), "the near cache", PATIENCE)


def states(html):
    return [json.loads(unescape(text)) for text in re.findall(r'<template data-dref-block="([^<>"]*)">', html)]
