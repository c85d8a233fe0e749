"""Django's `xml` format, with ref fields."""

import json
import re
from typing import Any, Final

from django.core.serializers.xml_serializer import Deserializer as Deserializer
from django.core.serializers.xml_serializer import Serializer as _Serializer
from django.db import models

from . import WithRefs

_DAMAGED: Final = re.compile(r"\A\s|\s\Z|[\x00-\x08\x0b-\x1f\ufffe\uffff]")
"""Matches text that XML forbids, that its parsers change, or that Django's deserializer strips."""


class Serializer(WithRefs, _Serializer):
    def handle_ref(self, obj: models.Model, field: Any, value: Any) -> None:
        plain = field.plain_values.dumped(value)
        text = plain if isinstance(plain, str) else json.dumps(plain, ensure_ascii=False)
        if _DAMAGED.search(text):
            text = json.dumps(field.plain_values.wrapped(value))
        self.xml.addQuickElement("field", text, {"name": field.name, "type": field.get_internal_type()})
