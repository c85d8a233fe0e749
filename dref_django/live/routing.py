"""URL patterns of the websocket, for the project's asgi.py; docs/guide/live.md shows where they go."""

from __future__ import annotations

from typing import Any

from django.urls import path

from . import settings
from .consumers import DRefConsumer

websocket_urlpatterns: list[Any] = [path(settings.configured().url.removeprefix("/"), DRefConsumer.as_asgi())]
