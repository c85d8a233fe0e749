"""Refs that were declared and never set: they are known by name, have their default, and can be set the first time."""

import gc
import sys
import threading
from enum import Enum
from typing import Any
from unittest import mock

import pytest

from dref_django import Counter, DRef, Flag, InvalidName, InvalidValue, NotFound
from dref_django.monitoring.checks import check_refs
from dref_django.refs import catalog
from dref_django.refs.declared import declared_names, known_ref
from dref_django.refs.history import acting, journal

pytestmark = pytest.mark.usefixtures("any_backend")


def features(module: str, ref: Flag) -> type:
    """A class as a module declares it."""
    return type("Features", (), {"__module__": module, "__qualname__": "Features", "enabled": ref})


class TestDeclared:
    def test_refs_module_of_an_app_is_found_at_start(self) -> None:
        assert declared_names("app.declared.") == ["app.declared.banner", "app.declared.seats"]

    def test_attribute_is_known_as_soon_as_its_class_exists(self) -> None:
        class Site:
            mood = Flag()

        assert known_ref("tests.site.mood") == Site.mood

    def test_threads_may_make_refs_while_another_one_looks_for_them(self) -> None:
        over = threading.Event()

        def make() -> None:
            while not over.is_set():
                kept = [DRef[int](f"made.{number}") for number in range(500)]
                del kept

        interval = sys.getswitchinterval()
        sys.setswitchinterval(1e-6)
        making = threading.Thread(target=make)
        making.start()
        try:
            for _ in range(500):
                declared_names("made.")
                assert known_ref("nobody's") is None
        finally:
            over.set()
            making.join()
            sys.setswitchinterval(interval)

    def test_two_classes_whose_refs_share_a_name_are_an_error(self) -> None:
        first = features("tests.app.checkout", Flag())
        assert check_refs() == []
        second = features("tests.app.search", Flag())
        (error,) = check_refs()
        assert error.id == "dref.E002"
        assert error.is_serious()
        assert "tests.app.checkout.Features.enabled and tests.app.search.Features.enabled" in error.msg
        assert "'app.features.enabled'" in error.msg
        del first, second
        gc.collect()  # classes are in circles

    def test_a_data_migration_may_copy_a_class(self) -> None:
        classes = [features(module, Flag()) for module in ("tests.app.checkout", "tests.app.migrations.0009_on")]
        assert check_refs() == []
        del classes
        gc.collect()


class TestNeverSet:
    def test_listed_with_its_default(self) -> None:
        Counter("app.declared.other").set(1)
        found, end = catalog.page("app.declared.")
        assert [(ref.name, ref.value()) for ref in catalog.with_values(found, largest=100)] == [
            ("app.declared.banner", False),
            ("app.declared.other", 1),
            ("app.declared.seats", 7),
        ]
        assert end == ""
        assert catalog.branches("app.") == (["app.declared."], True)

    def test_pages_leave_none_out(self) -> None:
        for name in ("app.declared.a", "app.declared.c", "app.declared.z"):
            Counter(name).set(1)
        names, after = [], ""
        while True:
            found, after = catalog.page("app.declared.", after, 2)
            assert len(found) <= 2
            names += [ref.name.removeprefix("app.declared.") for ref in found]
            if not after:
                break
        assert names == ["a", "banner", "c", "seats", "z"]

    def test_found_and_set_the_first_time(self) -> None:
        ref = catalog.find("app.declared.banner")
        assert ref is not None
        assert (ref.version, ref.text(), ref.type, ref.changed) == (0, "false", "bool", None)
        with pytest.raises(InvalidValue):
            catalog.encoded("app.declared.banner", '"true"')
        assert catalog.put(ref.name, catalog.encoded(ref.name, "true"), expect=ref.version) is None
        assert Flag("app.declared.banner").get() is True

    def test_without_a_default_there_is_no_value(self) -> None:
        plain: DRef[Any] = DRef("plain")
        ref = catalog.find("plain")
        assert ref is not None
        with pytest.raises(NotFound):
            ref.value()
        del plain
        assert catalog.find("plain") is None


class TestRecordsOfOurOwn:
    def test_history_cannot_be_rewritten(self) -> None:
        paid = Flag("paid", history=10)
        with acting("mallory"):
            paid.set(True)
        own = journal("paid")
        with pytest.raises(InvalidName, match="internal record"):
            catalog.encoded(own, "1")
        with pytest.raises(InvalidName, match="internal record"):
            catalog.put(own, 1, expect=None)
        assert [record.actor for record in paid.history()] == ["mallory"]


class Plan(Enum):
    SILVER = "silver"


def test_value_that_no_longer_fits_its_type_says_what_to_do() -> None:
    DRef[Any]("plan").set("gold")
    plan = DRef("plan", Plan.SILVER)
    for read in (plan.get, plan.peek):
        with pytest.raises(InvalidValue, match="set another value"):
            read()
    plan.set(Plan.SILVER)
    assert plan.get() is Plan.SILVER


def test_ref_that_was_put_on_a_class_later_can_be_replaced_on_an_instance():
    class Service:
        pass

    Service.calls = Counter("service.calls")
    service, other = Service(), Counter("service.other")
    with mock.patch.object(service, "calls", other):
        assert service.calls is other
    assert service.calls is Service.calls
