"""Django's `python` format, with ref fields."""

from typing import Any

from django.core.serializers.python import Deserializer as Deserializer
from django.core.serializers.python import Serializer as _Serializer
from django.db import models
from django.utils.encoding import is_protected_type

from . import WithRefs


class Serializer(WithRefs, _Serializer):
    def handle_ref(self, obj: models.Model, field: Any, value: Any) -> None:
        """Serializes one ref field. Dates and numbers stay Python objects, as those of columns do."""
        is_kept: bool = is_protected_type(value)  # for mypy, which would narrow `Any` to nothing
        if is_kept:
            self.handle_field(obj, field)
        else:
            super().handle_ref(obj, field, value)
