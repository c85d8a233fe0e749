"""The public API explains itself in an IDE: examples that run, named options, and a docstring on every method."""

import ast
import inspect
import re
import textwrap
from functools import cached_property

import django
from django.apps import apps
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection, models
from django.db.transaction import atomic
from django.http import HttpResponse
from django.test import RequestFactory, TestCase
from django.utils import functional
from django.views import View

import dref_django
from dref_django import fields, testing
from tests.support.forked import run

EXAMPLE = re.compile(r"::\n\n((?: {4}.*\n|\n)+)")
# Django generates the manager, so its example is that of DRefQuerySet. An async twin only names its sync function.
SHOWN_ELSEWHERE = {"DRefManager", "aprefetch_refs", "alive_page", "LivePage"}  # `live_page()` shows its result


def exports():
    return {name: getattr(module, name) for module in (dref_django, fields, testing) for name in module.__all__}


def explained():
    """The exports that need an example, with their own docstrings."""
    for name, export in exports().items():
        is_error = inspect.isclass(export) and issubclass(export, Exception)
        if not is_error and name not in SHOWN_ELSEWHERE:
            yield name, export, inspect.cleandoc(export.__doc__ or "") + "\n"


def public_methods(cls):
    """Our methods and properties of the class, inherited ones included."""
    for base in cls.__mro__:
        if base.__module__.startswith("dref_django."):
            for name, member in vars(base).items():
                is_property = isinstance(member, property | cached_property | functional.cached_property)
                is_method = inspect.isfunction(member) or isinstance(member, classmethod | staticmethod)
                if (is_method or is_property) and not name.startswith("_"):
                    yield f"{base.__name__}.{name}", member


def test_every_export_has_an_example():
    assert [name for name, _, text in explained() if not EXAMPLE.search(text)] == []


def test_every_export_names_its_options():
    unnamed = [
        f"{name}({option.name})"
        for name, export, text in explained()
        for option in inspect.signature(export).parameters.values()
        if option.default is not option.empty and not re.search(rf"`{option.name}\b|\b{option.name}=", text)
        if option.kind is not option.POSITIONAL_ONLY
        if export is not fields.DRefQuerySet  # its arguments are Django's own
    ]
    assert unnamed == []


def test_every_public_method_has_a_docstring():
    members = {}
    for name, export in exports().items():
        if inspect.isclass(export):
            members.update(public_methods(export))
        else:
            members[name] = export
    assert "DRef.aget" in members
    assert [name for name, member in members.items() if not member.__doc__] == []


def test_the_examples_run():
    """In a process of their own, because they declare refs, models and schedules, and start threads."""
    result = run(f"from {__name__} import run_examples\nrun_examples()")
    assert result.returncode == 0, result.stderr
    assert set(result.stdout.split()) == {name for name, _, _ in explained()}


def run_examples():
    settings.configure(
        DREF_BACKEND="memory",
        INSTALLED_APPS=["dref_django", __package__],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
        SECRET_KEY="examples",
    )
    django.setup()
    # What examples use without importing it.
    given = {item.__name__: item for item in (HttpResponse, TestCase, View, atomic, get_wsgi_application)}
    given.update(exports(), models=models, request=RequestFactory().get("/"), __name__=__name__)
    texts = {name: text for name, _, text in explained()}
    # Those that start threads come last, so that `isolate` replaces no backend under them.
    for name in sorted(texts, key=lambda name: name.startswith("start")):
        for code in EXAMPLE.findall(texts[name]):
            run_example(name, textwrap.dedent(code), dict(given))
        print(name)


def run_example(name, code, names):
    """Runs one statement at a time, so that a model has its table before it is used."""
    for statement in ast.parse(code).body:
        known = set(apps.get_models())
        exec(compile(ast.Module([statement], []), f"<example of {name}>", "exec"), names)  # noqa: S102
        for model in set(apps.get_models()) - known:
            with connection.schema_editor() as editor:
                editor.create_model(model)
