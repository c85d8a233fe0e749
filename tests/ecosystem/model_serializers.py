"""Makes a REST framework serializer for a model."""

from rest_framework import serializers


def serializer_of(with_ref, **options):
    class Serializer(serializers.ModelSerializer):
        class Meta:
            model = with_ref
            fields = ["value"]
            extra_kwargs = {"value": options}

    return Serializer
