"""Promises of refs that otherwise only a race would test. Here the other writer comes at a fixed moment."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from dref_django import DRef

pytestmark = pytest.mark.usefixtures("dref_isolated")


def test_update_runs_again_when_another_writer_was_first(call):
    ref, seen = DRef("n", 0), []

    def add_one(old):
        if not seen:
            in_another_thread(ref.set, 100)
        seen.append(old)
        return old + 1

    assert call(ref, "update", add_one) == 101
    assert seen == [0, 100]


def test_update_loses_nothing_however_often_others_are_first():
    ref, others = DRef("n", 0), [100] * 10

    def add_one(old):
        if others:
            ref.set(old + others.pop())
        return old + 1

    assert ref.update(add_one) == 1001


def in_another_thread(function, *arguments):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(function, *arguments).result()
