"""Searches the source of the installed apps' modules, such as each `logs.py`, without importing them."""

import re
import sys
from collections.abc import Iterator
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from pathlib import Path

from django.apps import apps
from django.utils.module_loading import module_has_submodule


def app_modules(name: str) -> Iterator[ModuleSpec]:
    """Yields the spec of each app's module or package `name`, also of a folder without `__init__.py`."""
    for app in apps.get_app_configs():
        dotted = f"{app.name}.{name}"
        if module_has_submodule(app.module, name):
            # `find_spec` raises for an imported module that has no spec.
            spec = getattr(sys.modules[dotted], "__spec__", None) if dotted in sys.modules else find_spec(dotted)
            if spec is not None:
                yield spec


def modules_matching(spec: ModuleSpec, pattern: re.Pattern[bytes]) -> Iterator[str]:
    """Yields the dotted names of the module `spec` and of its submodules, if their source contains `pattern`."""
    if spec.submodule_search_locations is None:
        files = {spec.name: Path(spec.origin or "")}
    else:
        files = {
            ".".join((spec.name, *path.relative_to(folder).with_suffix("").parts)).removesuffix(".__init__"): path
            for folder in spec.submodule_search_locations
            for path in sorted(Path(folder).rglob("*.py"))
        }
    for name, path in files.items():
        if path.is_file() and pattern.search(path.read_bytes()):
            yield name
