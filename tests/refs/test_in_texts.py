"""A ref in a text is its value."""

import enum
from dataclasses import dataclass
from decimal import Decimal
from unittest import mock

import pytest

from dref_django import Counter, DRef, Flag, NotFound, lock, once
from dref_django.backends.retry import NotSent
from dref_django.locks.inspection import locks
from tests.support.kinds import installed, make


def test_texts_have_the_value_and_repr_has_the_name(any_backend):
    shop = DRef("shop", "Corner shop")
    assert f"Welcome to {shop}" == "Welcome to Corner shop"
    shop.set("Kiosk")
    assert (str(shop), f"{shop:>6}", f"{shop!r}") == ("Kiosk", " Kiosk", "DRef('shop')")
    assert f"{DRef('price', Decimal('12.5')):.2f} {Counter('n', 1200):,} {Flag('on')}" == "12.50 1,200 False"


async def test_async_code_needs_no_await(any_backend):
    await Counter("n").aincrement()
    assert f"{Counter('n')} {Counter('n'):03}" == "1 001"


def test_no_value_is_an_empty_text(dref_clock, caplog):
    assert str(DRef("none", None)) == ""
    assert not caplog.messages
    assert str(DRef("absent")) == ""
    assert "str() of DRef('absent') returned an empty string" in caplog.text
    with pytest.raises(NotFound):
        format(DRef("absent"), ".2f")


def test_an_outage_gives_an_empty_string_and_is_logged(request, monkeypatch, caplog):
    with installed(make("memory", request, timeout=0.05)) as backend:
        for method in ("send", "asend"):
            monkeypatch.setattr(backend, method, mock.Mock(side_effect=NotSent))
        assert str(DRef("shop", "Corner shop")) == ""
    assert "cannot be reached" in caplog.text


def test_names_of_locks_do_not_follow_the_value(dref_clock):
    visits = Counter("visits")
    held = lock("sync:{ref}:{ref!r}")(lambda ref: [info.name for info in locks()])
    assert held(visits) == ["sync:Counter('visits'):Counter('visits')"]
    once("job", key=lambda: visits).run(visits.increment)
    assert once("job", key="Counter('visits')").done()


@pytest.mark.filterwarnings("error")
class TestReplacingOnPurpose:
    """`Config.n = 5` warns (`tests/project/test_mistakes.py`). These must not."""

    def test_mocks_and_other_refs(self):
        class Config:
            n = Counter()

        config = Config()
        with mock.patch.object(config, "n") as stand_in:
            assert config.n is stand_in
        with mock.patch.object(Config, "n", 5):
            assert config.n == 5
        assert config.n is Config.n
        Config.n = Counter("other")
        del Config.n

    def test_the_default_of_a_dataclass(self):
        @dataclass(frozen=True)
        class Job:
            done: Counter = Counter("done")  # noqa: RUF009

        assert [Job().done.name, Job(Counter("other")).done.name] == ["done", "other"]

    def test_the_members_of_an_enum(self):
        class Features(enum.Enum):
            SEARCH = Flag("search")

        assert [member.value.name for member in Features] == ["search"]
