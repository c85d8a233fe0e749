"""Names the demo's app, and lets `migrate` create its users for compose.yaml."""

from typing import Any

from django.apps import AppConfig
from django.conf import settings
from django.db.models.signals import post_migrate

from . import people


class ExampleConfig(AppConfig):
    name = "example_project"
    verbose_name = "Tea shop"

    def ready(self) -> None:
        # Everybody knows these users' password, so a plain `migrate` must not create them.
        if getattr(settings, "CREATE_DEMO_USERS", False):
            post_migrate.connect(create_users, sender=self)


def create_users(**kwargs: Any) -> None:
    people.create()
