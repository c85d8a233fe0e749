"""Locks on methods and class-based views, through Django's `method_decorator`."""

import functools

import pytest
from django.http import HttpResponse
from django.test import RequestFactory
from django.utils.decorators import method_decorator
from django.views import View
from django.views.decorators.cache import never_cache

from dref_django import ReadWriteLock, Semaphore, lock, once
from dref_django.locks.inspection import alocks, locks

pytestmark = [pytest.mark.usefixtures("backend"), pytest.mark.parametrize("kind", ["memory"])]

GUARDS = {
    "lock": lock,
    "semaphore": lambda name: Semaphore(name, 2),
    "once": once,
    "read": lambda name: ReadWriteLock(name).read(),
    "write": lambda name: ReadWriteLock(name).write(),
}
LISTS = {
    "alone": lambda guard: guard,
    "first": lambda guard: [guard, never_cache],
    "last": lambda guard: [never_cache, guard],
}


def names(found):
    return " ".join(info.name.partition("\x1f")[0] for info in found)


def passing_on(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


class Blocking(View):
    def post(self, request, pk):
        return HttpResponse(names(locks(kind="")))


class Async(View):
    async def post(self, request, pk):
        return HttpResponse(names([info async for info in alocks(kind="")]))


def post(base, decorators, name):
    view = method_decorator(decorators, name=name)(type("Pay", (base,), {"__module__": "shop.views"}))
    return view.as_view()(RequestFactory().post("/"), pk=7)


@pytest.mark.parametrize("name", ["post", "dispatch"])
@pytest.mark.parametrize("guard", GUARDS.values(), ids=GUARDS)
@pytest.mark.parametrize("among", LISTS.values(), ids=LISTS)
def test_view(guard, among, name, caplog):
    assert post(Blocking, among(guard("order:{pk}")), name).text == "order:7"
    assert not caplog.records


@pytest.mark.parametrize(("name", "among"), [("post", "alone"), ("post", "first"), ("dispatch", "alone")])
@pytest.mark.parametrize("guard", GUARDS.values(), ids=GUARDS)
async def test_async_view(guard, among, name):
    assert (await post(Async, LISTS[among](guard("order:{pk}")), name)).text == "order:7"


@pytest.mark.parametrize(
    ("guard", "name", "held"),
    [
        (lock(lambda pk: f"order:{pk}"), "dispatch", "order:7"),
        (lock("{request.method}:{self.kwargs[pk]}"), "post", "POST:7"),
        (lock, "post", f"{__name__}.Blocking.post"),
        (lock, "dispatch", "shop.views.Pay.dispatch"),
    ],
)
def test_other_names(guard, name, held):
    assert post(Blocking, guard, name).text == held


@pytest.mark.parametrize("guard", GUARDS.values(), ids=GUARDS)
def test_braces_that_name_nothing_raise(guard):
    with pytest.raises(TypeError, match=r"match no argument.*: self, request, args, kwargs, pk\."):
        post(Blocking, [guard("{billing}"), never_cache], "dispatch")
    assert post(Blocking, [guard("{{billing}}"), never_cache], "dispatch").text == "{billing}"


@pytest.mark.parametrize("guard", GUARDS.values(), ids=GUARDS)
def test_positional_arguments_are_not_shifted(guard):
    class Bank:
        @method_decorator([guard("account:{account}"), passing_on])
        def charge(self, account, amount=1):
            return names(locks(kind=""))

    assert Bank().charge(7, 50) == "account:7"


def test_method_that_names_no_self_counts_from_its_first_argument():
    class Bank:
        @method_decorator([lock("account:{args[0]}"), passing_on])
        def charge(*args):
            return names(locks())

    assert Bank().charge(7, 50) == "account:7"


def test_once_runs_once_for_each_name():
    class Mailer:
        @method_decorator(once("welcome:{user}"))
        def welcome(self, user):
            return "sent"

    assert [Mailer().welcome(user) for user in (1, 2, 1)] == ["sent", "sent", None]
