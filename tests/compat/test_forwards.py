"""Old spellings reach today's implementation, with a warning that names the new one."""

import asyncio
import io
import pkgutil
import subprocess
import sys
from importlib import import_module

import pytest
from django.core import serializers
from django.core.management import CommandError, call_command
from django.core.serializers import json

import dref_django
from dref_django import Counter, DRef, Flag, Lock, backends, lock
from dref_django.backends import Params, observing
from dref_django.backends.redis.options import read_options
from dref_django.compat.modules import MODULES, NAMES
from dref_django.fields import DRefField, aprefetch_refs
from dref_django.fields.forms import TextFormField
from dref_django.fields.serializers import FORMATS
from dref_django.locks.inspection import locks
from dref_django.testing import ManualClock, isolate
from tests.fields.shop.models import Article
from tests.management.conftest import dref

pytestmark = pytest.mark.usefixtures("dref_isolated")


@pytest.fixture(autouse=True)
def _old_modules_are_imported_anew():
    yield
    for old in MODULES:
        sys.modules.pop(f"dref_django.{old}", None)


def test_moved_modules_have_the_same_objects():
    for old, new in MODULES.items():
        today = vars(import_module(f"dref_django.{new}"))
        names = [name for name in today if name[0] != "_" and f"{old}.{name}" not in MODULES]
        with pytest.deprecated_call(match=f"use dref_django.{new}"):
            assert all(getattr(import_module(f"dref_django.{old}"), name) is today[name] for name in names)


def test_moved_names_are_the_same_objects():
    for old, new in NAMES.items():
        with pytest.deprecated_call():
            assert pkgutil.resolve_name(f"dref_django.{old}") is pkgutil.resolve_name(f"dref_django.{new}")


def test_warning_points_at_the_line_of_the_project():
    with pytest.deprecated_call() as caught:
        from dref_django.history import acting  # noqa: F401
    assert {warning.filename for warning in caught} == {__file__}
    assert "use dref_django.refs.history.acting" in str(caught[-1].message)


def test_unknown_names_stay_unknown():
    assert not hasattr(dref_django, "unknown")
    with pytest.raises(ModuleNotFoundError):
        import_module("dref_django.unknown")


def test_old_module_can_be_the_first_import():
    subprocess.run([sys.executable, "-c", "from dref_django.codecs.base import Codec"], check=True, capture_output=True)


def test_update_and_get(call):
    with pytest.deprecated_call(match=r"use a?update\(\)"):
        assert call(Counter("n", 2), "update_and_get", lambda n: n * 3) == 6
    assert Counter("n").get() == 6


def test_hot_counter():
    with pytest.deprecated_call(match="BufferedCounter"):
        from dref_django import HotCounter
    assert isinstance(Counter("n", flush_interval=1), HotCounter)
    assert not isinstance(Counter("n"), HotCounter)
    HotCounter("n").increment()
    with pytest.deprecated_call():
        Counter("n", flush_interval=None).increment()
    assert Counter("n").get() == 2


@pytest.mark.parametrize(("default", "value"), [(1, True), (0, False), (None, None), (lambda: True, True)])
def test_default_of_another_type(default, value):
    with pytest.deprecated_call(match="bool"):
        assert Flag("f", default).get() is value


def test_start_with_an_alias():
    with pytest.deprecated_call(match=r"use start\(\)"):
        dref_django.start("default")


def test_is_serialized():
    with pytest.deprecated_call():
        assert Article.views.field.is_serialized is True


def test_form_class_as_a_method():
    class Own(DRefField):
        def form_class(self):
            return TextFormField

    with pytest.deprecated_call():
        assert isinstance(Own().formfield(), TextFormField)


def test_client_kwargs_without_effect():
    with pytest.deprecated_call(match="lib_name"):
        options = read_options(Params(options={"URL": "redis://127.0.0.1", "CLIENT_KWARGS": {"lib_name": "shop"}}))
    assert "lib_name" not in options.server.arguments


async def test_timers_of_a_manual_clock():
    clock, called = ManualClock(), []
    with pytest.deprecated_call():
        timers = {
            delay: clock.call_later(asyncio.get_running_loop(), delay, called.append, delay) for delay in (3, 2, 1, 9)
        }
    timers.pop(2).cancel()
    timers.clear()
    clock.advance(3)
    await asyncio.sleep(0)
    assert called == [1, 3]


class TestOwnBackEnd:
    def test_on_discard(self):
        discarded = []
        with pytest.deprecated_call():
            backends.on_discard(lambda backend: discarded.append(id(backend)))
        with isolate():
            backend = backends.get_backend()
        assert id(backend) in discarded

    def test_observer(self, request):
        backend, seen = backends.get_backend(), []
        observing.add(seen.append)
        request.addfinalizer(lambda: observing.remove(seen.append))
        with pytest.deprecated_call():
            backend.observer.ended(backend.observer.began(backend, []), [], None)
        assert backend in [executed.backend for executed in seen]

    def test_on_loss_with_the_leases(self):
        with lock("kept") as kept:
            lost = Lock("lost").acquire()
            with pytest.deprecated_call():
                backends.get_backend().on_loss([(lost.lease, lost.owner)], "the session has ended")
            assert (lost.is_lost(), kept.is_lost()) == (True, False)


@pytest.mark.parametrize(
    ("names", "options", "held"),
    [
        (["{shop}:sync"], {}, ["{shop}:sync"]),
        (["{shop}:sync"], {"reentrant": True}, ["{shop}:sync"]),
        (["{shop}:{order:03}"], {}, ["{shop}:007"]),
        (["a{", "b{}", 'c{"d":{"e":1}}', "f}", "g{{h}}"], {}, ["a{", "b{}", 'c{"d":{"e":1}}', "f}", "g{h}"]),
    ],
)
def test_braces_that_name_no_argument_are_text(names, options, held):
    with pytest.deprecated_call(match="name no argument"):
        guarded = lock(*names, **options)(lambda order: [info.name for info in locks()])
    assert guarded(7) == held


class TestSerialize:
    @pytest.mark.parametrize("format_", FORMATS)
    def test_carries_ref_fields(self, format_):
        (loaded,) = serializers.deserialize(format_, serializers.serialize(format_, [Article(views=7)]))
        assert loaded.object.views.loaded == 7

    async def test_async_code_gets_loaded_values_and_a_warning_for_the_others(self, caplog):
        row = Article.from_db("default", [], [field.get_default() or 1 for field in Article._meta.concrete_fields])
        await row.views.aset(7)
        await aprefetch_refs([row], "views")
        (written,) = serializers.serialize("python", [row], fields=["views", "featured"])
        assert written["fields"] == {"views": 7}
        assert "left out shop.Article.featured" in caplog.text

    @pytest.mark.django_db
    def test_setting_leaves_ref_fields_out_but_not_of_dumps(self, settings):
        settings.DREF_SERIALIZE_REFS = False
        rows = [Article.objects.create(views=7)]
        assert serializers.serialize("json", rows) == json.Serializer().serialize(rows)
        call_command("dumpdata", "shop.Article", stdout=(dump := io.StringIO()))
        assert '"views": 7' in dump.getvalue()


class Terminal(io.StringIO):
    def isatty(self):
        return True


@pytest.mark.parametrize("command", ["set", "add"])
def test_terminal_is_asked_about_an_unknown_name(command, monkeypatch):
    monkeypatch.setattr(sys, "stdin", Terminal("\ny\n"))
    with pytest.raises(CommandError, match="Nothing was changed"):
        call_command("dref", command, "declared.seats", "3", stderr=Terminal())
    call_command("dref", command, "declared.seats", "4", stderr=(asked := Terminal()))
    assert "Did you mean 'app.declared.seats'? Create it?" in asked.getvalue()
    assert dref("get", "declared.seats").out == "4\n"


def test_upgrade_lists_code_whose_meaning_has_changed(tmp_path):
    lines = [
        '@lock("order:{pk}", ttl=30)',
        'Election(name("a"))',
        "Backend.observer = mine",
        'serializers.serialize("json", rows)',
        "@register.filter\ndef doubled(ref):\n    return ref.peek() * 2",
        'Election(name("a"), ttl=30), threading.Lock(), Lock()',
    ]
    (tmp_path / "a.py").write_text("\n".join(lines))
    (tmp_path / "b.html").write_text("{{ visits.value }}\n{{ visits.increment }}")
    ref = DRef("hiding", default={})
    outcome = dref("upgrade", str(tmp_path))
    places = [line.split(": ")[0] for line in outcome.out.splitlines() if "W106" in line]
    assert sorted(places) == [*(f"{tmp_path / 'a.py'}:{n}" for n in range(1, 6)), f"{tmp_path / 'b.html'}:2"]
    assert f"{ref!r}: (dref.W107)" in outcome.out
    assert outcome.code == 1
