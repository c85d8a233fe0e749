"""Live pages, health and metrics."""

from typing import Any

from channels.auth import AuthMiddlewareStack
from channels.generic.websocket import AsyncJsonWebsocketConsumer
from channels.routing import ProtocolTypeRouter, URLRouter
from django.urls import path

from dref_django import Change
from dref_django.live.mixin import DRefConsumerMixin, GroupBridge
from dref_django.live.policy import AsyncPolicy, Policy
from dref_django.live.routing import websocket_urlpatterns
from dref_django.live.sse import events
from dref_django.monitoring.health import HealthView, check
from dref_django.monitoring.metrics import scrape


class ShopPolicy(Policy):
    def allows(self, user: Any, ref_name: str, action: str) -> bool:
        if action == "watch" and ref_name.startswith("shop.public."):
            return True
        return super().allows(user, ref_name, action)

    def allows_prefix(self, user: Any, prefix: str, action: str) -> bool:
        return (action == "watch" and prefix.startswith("shop.public.")) or super().allows_prefix(user, prefix, action)

    def rooms(self, user: Any) -> list[str]:
        return ["online", *super().rooms(user)]

    def member(self, user: Any, room_name: str) -> tuple[str, dict[str, Any]]:
        name, info = super().member(user, room_name)
        return name, {**info, "room": room_name}


class PolicyOfCoroutines(AsyncPolicy):
    async def allows(self, user: Any, ref_name: str, action: str) -> bool:
        return ref_name == "shop.visits" or await super().allows(user, ref_name, action)

    async def rooms(self, user: Any) -> list[str]:
        return ["online"]


class Shop(DRefConsumerMixin, AsyncJsonWebsocketConsumer):  # type: ignore[misc]  # channels has no types
    async def connect(self) -> None:
        await self.accept()
        await self.dref_watch("shop.visits")

    async def dref_changed(self, change: Change[Any]) -> None:
        await self.send_json({change.name: change.value})


application = ProtocolTypeRouter({"websocket": AuthMiddlewareStack(URLRouter(websocket_urlpatterns))})
urlpatterns = [
    path("dref/events/", events),
    path("health/dref/", HealthView.as_view()),
    path("metrics/", scrape),
]


def bridge() -> None:
    GroupBridge("shop.*", group="shop").start()
    print(check().state)
