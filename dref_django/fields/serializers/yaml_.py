"""Django's `yaml` format, with ref fields."""

from django.core.serializers.pyyaml import Deserializer as Deserializer
from django.core.serializers.pyyaml import Serializer as _Serializer

from . import WithRefs


class Serializer(WithRefs, _Serializer):
    pass
