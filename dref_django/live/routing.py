"""URL patterns of the websocket, for the project's asgi.py; docs/operations/live_pages.md shows where they go."""

from typing import Any

from django.conf import settings as django_settings
from django.urls import path

from . import settings
from .consumers import DRefConsumer

_url = settings.configured().url
websocket_urlpatterns: list[Any] = [path(_url.removeprefix("/"), DRefConsumer.as_asgi())]
if _prefix := (django_settings.FORCE_SCRIPT_NAME or "").strip("/"):  # which Channels' router does not know
    websocket_urlpatterns.append(path(_prefix + _url, DRefConsumer.as_asgi()))
