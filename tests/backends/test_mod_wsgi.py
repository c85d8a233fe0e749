"""The warning about mod_wsgi's sub-interpreters. `tests/ecosystem/test_apache.py` runs the real server."""

import sys
from types import SimpleNamespace

import pytest

from dref_django import Counter


@pytest.mark.parametrize(
    ("module", "warnings"),
    [
        (SimpleNamespace(process_group="shop", application_group="shop.example|"), 1),
        (SimpleNamespace(process_group="", application_group="shop.example|"), 1),
        (SimpleNamespace(process_group="shop", application_group=""), 0),
        (SimpleNamespace(), 0),
    ],
    ids=["daemon mode", "embedded mode", "main interpreter", "PyPI's package outside Apache"],
)
def test_sub_interpreter_is_logged_once(module, warnings, settings, monkeypatch, caplog):
    monkeypatch.setitem(sys.modules, "mod_wsgi", module)
    settings.DREF_BACKEND = None
    settings.DREF_BACKENDS = {"default": "memory", "counts": "memory"}
    for alias in ("default", "counts", "default"):
        Counter("views", using=alias).increment()
    assert caplog.text.count("application-group=%{GLOBAL}") == warnings
