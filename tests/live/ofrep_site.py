"""A site that serves flags by OFREP, and a request for them."""

from collections.abc import Iterator
from typing import Any

import pytest
from django.test import Client, override_settings
from django.urls import include, path

from dref_django import Flag
from dref_django.live.policy import Policy
from dref_django.testing import isolate
from tests.rollouts.middleware import MIDDLEWARE

FLAGS = "/ofrep/v1/evaluate/flags"

urlpatterns = [path("", include("dref_django.live.ofrep"))]


class ShopPolicy(Policy):
    def allows(self, user: Any, ref_name: str, action: str) -> bool:
        return (action == "watch" and ref_name.startswith("shop-")) or super().allows(user, ref_name, action)


@pytest.fixture(autouse=True)
def flags() -> Iterator[dict[str, Flag]]:
    site = {"ROOT_URLCONF": __name__, "MIDDLEWARE": MIDDLEWARE, "DREF_POLICY": f"{__name__}.ShopPolicy"}
    with isolate(), override_settings(**site):
        yield {name: Flag(name) for name in ("shop-checkout", "shop-search", "secret")}


def ask(client: Client, url: str = FLAGS, key: str = "", **headers: str) -> Any:
    body = {"context": {"targetingKey": key} if key else {}}
    return client.post(url, body, content_type="application/json", headers=headers)
