"""Adds ref fields to what `dumpdata` writes with a serializer that the project has registered.

Other callers of `serialize()`, such as a public view or an audit log, get what that serializer writes, and so they
don't need the backend.
"""

import sys
from collections.abc import Iterator
from importlib import import_module
from typing import Any, Final

from django.core import serializers
from django.db import models

from dref_django.core.patches import patch

from . import WithRefs, dumped_fields

_OURS: Final = {
    "django.core.serializers.json": ".json_",
    "django.core.serializers.jsonl": ".jsonl_",
    "django.core.serializers.pyyaml": ".yaml_",
    "django.core.serializers.xml_serializer": ".xml_",
}
"""For each serializer module of Django, our module that extends it. Other formats may not read our values back."""


def install() -> None:
    """Wraps Django's `serializers.serialize()`, so that `dumpdata` adds ref fields to a project's own serializers."""
    # Whatever the settings say, because `register_serializer()` can be called at any time.
    patch(serializers, "serialize", _with_refs_in_dumps)


def _with_refs_in_dumps(original: Any) -> Any:
    def serialize(format: str, queryset: Any, **options: Any) -> Any:  # noqa: A002 -- Django's name
        is_dump = "object_count" in options and isinstance(queryset, Iterator)  # only `dumpdata` passes both
        if not is_dump:
            return original(format, queryset, **options)
        registered: Any = serializers.get_serializer(format)
        bases = getattr(registered, "__mro__", ())  # it can be any callable
        if WithRefs in bases:
            return original(format, queryset, **options)
        ours = next((_OURS[base.__module__] for base in bases if base.__module__ in _OURS), None)
        if ours is None:
            return original(format, _with_warning(format, queryset), **options)
        extended = type(registered.__name__, (import_module(ours, __package__).Serializer, registered), {})()
        extended.serialize(queryset, **options)
        return extended.getvalue()

    return serialize


def _with_warning(format_name: str, rows: Iterator[models.Model]) -> Iterator[models.Model]:
    """Yields the rows, and then warns on standard error that the dump lacks the values of their ref fields."""
    dumped_models = set()
    for row in rows:
        dumped_models.add(row._meta.model)
        yield row
    if names := sorted(str(field) for model in dumped_models for field in dumped_fields(model)):
        sys.stderr.write(
            f"dref: this dump lacks the values of {', '.join(names)}, because the serializer of the format "
            f"{format_name!r} is not a subclass of Django's for JSON, JSONL, XML or YAML. Rows that loaddata inserts "
            "get the defaults. Use another format, or also run `manage.py dref backup`.\n"
        )
