"""Reports ref fields that django-clone would reset to their defaults, because it copies only columns."""

from collections.abc import Iterator
from typing import Any

from django.core import checks
from django.db import models
from model_clone.mixin import CloneMixin

from dref_django.fields.registry import ref_fields


def check_model(model: Any) -> Iterator[checks.CheckMessage]:
    """Checks a model that has `CloneMixin`, and the related models without it whose rows its clones include."""
    if not issubclass(model, CloneMixin):
        return
    own = [name for name in _editable(model) if _is_chosen(model, "fields", name, by_default=True)]
    if own and model.make_clone is CloneMixin.make_clone:
        values = ", ".join(f'"{name}": self.{name}.loaded' for name in own)
        hint = (
            "To copy the values, add `def make_clone(self, attrs=None, *args, **kwargs): return super().make_clone("
            f"{{{values}, **(attrs or {{}})}}, *args, **kwargs)`. To start a clone at the default, leave the field out "
            "of _clone_fields, or name it in _clone_excluded_fields."
        )
        yield _error(model, own, hint)
    for related in dict.fromkeys(_cloned_models(model)):
        if not issubclass(related, CloneMixin) and (names := _editable(related)):
            yield _error(related, names, f"{model._meta.label} clones its rows. Add CloneMixin to {related.__name__}.")


def _editable(model: type[models.Model]) -> list[str]:
    """Returns the names of the ref fields that the package would copy if they were columns."""
    return [field.name for field in ref_fields(model) if field.editable]


def _cloned_models(model: Any) -> Iterator[Any]:
    """Yields the related models whose rows the package copies together with a row of `model`."""
    for field in model._meta.get_fields():
        if not isinstance(field.related_model, type) or getattr(field.remote_field, "parent_link", False):
            continue
        name = field.name
        if isinstance(field, models.ForeignObjectRel) and not field.one_to_one:
            name = str(field.get_accessor_name())
        if field.many_to_many:
            relation: Any = field.remote_field if isinstance(field, models.ManyToManyField) else field
            is_cloned = _is_chosen(model, "m2m_fields", name) and relation.through._meta.auto_created
        elif field.one_to_one:
            is_cloned = _is_chosen(model, "o2o_fields", name, by_default=field.concrete and field.editable)
        else:
            is_cloned = _is_chosen(model, "m2o_or_o2m_fields", name)
        if is_cloned:
            yield field.related_model


def _is_chosen(model: Any, option: str, name: str, *, by_default: bool = False) -> bool:
    """Whether the model's `_clone_<option>` or `_clone_excluded_<option>` makes the package copy this field."""
    if included := getattr(model, f"_clone_{option}"):
        return name in included
    if excluded := getattr(model, f"_clone_excluded_{option}"):
        return name not in excluded
    return by_default


def _error(model: type[models.Model], names: list[str], hint: str) -> checks.CheckMessage:
    text = f"django-clone copies only columns, so a clone of {model._meta.label} would lose {', '.join(names)}."
    # docs: django-clone would reset a ref field to its default
    return checks.Error(text, hint=hint, obj=model, id="dref.E138")
