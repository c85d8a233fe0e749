"""Which `logs.py` of an app is imported at the start."""

import sys

import pytest

from tests.management.conftest import dref


@pytest.fixture
def install(tmp_path, monkeypatch, settings):
    def install(files):
        for name, text in {"__init__.py": "", **files}.items():
            (tmp_path / "till" / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / "till" / name).write_text(text)
        monkeypatch.syspath_prepend(tmp_path)
        settings.INSTALLED_APPS = [*settings.INSTALLED_APPS, "till"]

    yield install
    for name in [name for name in sys.modules if name.partition(".")[0] == "till"]:
        del sys.modules[name]


@pytest.mark.parametrize(
    "files",
    [
        {"logs.py": "from dref_django import Counter, Log"},
        {"logs.py": "from dref_django import (\n    Counter,\n    Log,\n)"},
        {"logs.py": "import dref_django\ndref_django.Log"},
        {"logs.py": "def declare(orders):\n    orders.consumer('billing')(print)"},
        {"logs/__init__.py": "from . import sales", "logs/sales.py": "from dref_django import Log"},
    ],
)
def test_one_that_declares_is_imported(install, files):
    install(files)
    assert "till.logs" in sys.modules


@pytest.mark.parametrize(
    "text",
    [
        "import logging\nlogging.getLogger('dref_django')  # Log more",
        "from dref_django import Counter\nraise RuntimeError('Log files need a folder')",
        "import a_package_that_only_production_has",
        "print 'never ported'",
    ],
)
def test_one_for_something_else_is_left_alone_and_consume_says_so(install, text):
    install({"logs.py": text})
    assert "till.logs" not in sys.modules
    assert "till.logs mentions no Log or consumer" in dref("consume", "--drain").err


def test_a_folder_of_log_files_is_no_module(install):
    install({"logs/today.txt": "from dref_django import Log"})
    assert "till.logs" not in sys.modules
    assert "till.logs" not in dref("consume", "--drain").err
