"""An import that a new user guesses works, or says where the name is."""

import pytest

import dref_django
from dref_django import fields


@pytest.mark.parametrize("name", ["DRefField", "DRefCounterField", "DRefFlagField"])
def test_fields_can_be_imported_from_the_package(name):
    assert getattr(dref_django, name) is getattr(fields, name)


def test_error_says_where_override_flag_is():
    with pytest.raises(ImportError, match=r"from dref_django\.rollouts\.testing import override_flag"):
        from dref_django.testing import override_flag  # noqa: F401
