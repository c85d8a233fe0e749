"""For Django REST framework: counters are read-only in a `ModelSerializer`, unless it declares them writable.

A client sends back with PUT what it has read before; the increments in between would be lost.
"""

from __future__ import annotations

from typing import Any

from rest_framework import serializers

from dref_django.fields.definitions import DRefCounterField


class CounterField(serializers.ModelField):
    """Writable with `extra_kwargs = {"stock": {"read_only": False}}`."""

    def __init__(self, *, read_only: bool = True, **options: Any) -> None:
        super().__init__(read_only=read_only, **options)


def register() -> None:
    """Makes every `ModelSerializer` use `CounterField` for a `DRefCounterField`."""
    serializers.ModelSerializer.serializer_field_mapping[DRefCounterField] = CounterField
