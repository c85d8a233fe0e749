"""Nothing that an operator does to a flag fails a request, and a missing fact is loaded or reported."""

import threading

import pytest
from asgiref.sync import sync_to_async
from channels.testing import HttpCommunicator
from django.contrib.auth.models import AnonymousUser, User
from django.core.handlers.asgi import ASGIHandler
from django.db import connections, transaction
from django.template import Context, Template
from django.test import Client, RequestFactory
from django.utils.functional import SimpleLazyObject

from dref_django import DRef
from dref_django.core.concurrency import request_thread
from dref_django.refs.base import undeclared
from dref_django.rollouts.rollout import Reason
from dref_django.rollouts.visitor import Visitor, visitor_of
from tests.rollouts import flag_views
from tests.rollouts.middleware import MIDDLEWARE
from tests.support.patience import PATIENCE

pytestmark = pytest.mark.django_db


def plan_of_user(request):
    """Fails for anonymous visitors."""
    request.META["calls"] = request.META.get("calls", 0) + 1
    return {"plan": request.user.last_name}


def plan_and_country(request):
    return {"plan": request.user.last_name, "country": request.headers.get("X-Country")}


def country_or_default(request):
    return {"country": request.headers.get("X-Country") or "us"}


def failing_query(request):
    with transaction.atomic("pg"):
        assert User.objects.using("pg").count() == 1
    with connections["pg"].cursor() as cursor:
        cursor.execute("SELECT 1 / 0")


async def awaited_plan(request):
    return {"plan": (await User.objects.aget(pk=request.user.pk)).last_name}


@pytest.fixture
def attributes(settings):
    return lambda function: setattr(settings, "DREF_VISITOR_ATTRIBUTES", f"{__name__}.{function.__name__}")


@pytest.fixture
def ann():
    return User.objects.create(username="ann", last_name="pro")


def request_of(user):
    request = RequestFactory().get("/")
    request.user = user
    return request


def test_failing_attributes_give_off_and_are_logged_once(checkout, attributes, call, caplog):
    attributes(plan_of_user)
    checkout.roll_out(where={"plan": "pro"})
    request = request_of(AnonymousUser())
    assert [call(checkout, "explain", request)[:2] for _ in range(3)] == [(False, Reason.ERROR)] * 3
    assert request.META["calls"] == 1
    assert [(record.levelname, record.exc_info[0]) for record in caplog.records] == [("ERROR", AttributeError)]


@pytest.mark.django_db(databases=["default", "pg"])
def test_a_failing_query_leaves_the_transaction_of_the_request_usable(checkout, attributes, caplog):
    attributes(failing_query)
    checkout.roll_out(where={"plan": "pro"})
    ann = User.objects.using("pg").create(username="ann")
    assert not checkout.on(request_of(ann))
    assert "division by zero" in caplog.text
    assert User.objects.using("pg").get() == ann


@pytest.mark.parametrize("on", [False, True])
def test_a_set_value_does_not_look_at_the_visitor(checkout, call, caplog, on):
    checkout.roll_out(percent=50, groups=["beta"], exclude_where={"plan": "free"})
    checkout.set(on)
    user = SimpleLazyObject(lambda: pytest.fail("the user was loaded"))
    assert (call(checkout, "on", request_of(user)), call(checkout, "on", user)) == (on, on)
    assert not caplog.records


@pytest.mark.parametrize(
    "rules", ["10 %", {"percent": "ten"}, {"added": [{"attribute": "dref.start", "values": ["soon"]}]}]
)
def test_damaged_rules_give_off_and_can_be_overridden(checkout, call, caplog, rules):
    undeclared(DRef(), checkout.rollout.name).set(rules)
    assert call(checkout, "explain", 7)[:2] == (False, Reason.ERROR)
    assert "cannot be read" in caplog.text
    checkout.set(True)
    assert call(checkout, "on", 7)
    checkout.set(False)
    assert call(checkout, "explain", 7).reason is Reason.DISABLED


def test_a_value_that_is_no_boolean_gives_off(checkout, call):
    undeclared(DRef(), checkout.name).set("yes")
    assert call(checkout, "explain", 7)[:2] == (False, Reason.ERROR)


def test_failing_groups_matter_only_where_they_would_decide(checkout, ann, monkeypatch):
    monkeypatch.setattr(User, "groups", property(lambda _: 1 / 0))
    checkout.roll_out(groups=["beta"], percent=100)
    assert checkout.on(ann)
    checkout.roll_out(percent=0)
    assert checkout.explain(ann)[:2] == (False, Reason.ERROR)
    checkout.roll_out(percent=100, users=[ann], exclude_groups=["banned"])
    assert checkout.explain(ann)[:2] == (False, Reason.ERROR)


@pytest.mark.parametrize("function", [plan_and_country, country_or_default])
@pytest.mark.parametrize("rule", ["where", "exclude_where"])
def test_a_task_does_not_guess_what_only_a_request_knows(checkout, attributes, ann, caplog, function, rule):
    attributes(function)
    checkout.roll_out(percent=100, **{rule: {"country": "us"}})
    assert checkout.on({"key": ann.pk, "country": "us" if rule == "where" else "de"})
    assert not caplog.records
    assert not checkout.on(ann.pk)
    assert "needs a request" in caplog.text


@pytest.mark.parametrize(
    ("rules", "who", "words"),
    [
        ({"where": {"plna": "pro"}}, {"key": "x", "plan": "pro"}, "no attribute 'plna'"),
        ({"percent": 99, "percent_by": "company"}, "x", "no attribute 'company'"),
        ({"percent": 99, "percent_by": "company"}, {"company": [1, 2]}, "several values"),
        ({"percent": 99}, AnonymousUser(), "nothing to recognise"),
        ({"staff": True}, RequestFactory().get("/"), "not known who"),
        ({"percent": 100, "exclude_users": [7]}, Visitor(), "not known who"),
    ],
)
def test_a_missing_fact_is_reported(checkout, caplog, rules, who, words):
    checkout.roll_out(**rules)
    decision = checkout.explain(who)
    assert not decision.on
    assert words in decision.why
    assert words in caplog.text


def test_a_template_without_a_request_reports_it(checkout, caplog):
    checkout.roll_out(staff=True)
    template = Template('{% load dref %}{% if_flag "checkout" %}new{% endif_flag %}')
    assert template.render(Context({"request": object()})) == ""
    assert "not known who" in caplog.text


def test_given_attributes_join_those_of_the_project(checkout, attributes, ann):
    attributes(awaited_plan)
    checkout.roll_out(where={"plan": "pro", "device": "phone"})
    visitor = visitor_of(request_of(ann))
    assert checkout.on(visitor.with_facts(attributes={"device": "phone"}))
    assert not checkout.on(visitor)


def test_a_key_that_a_client_has_chosen_names_no_user(checkout, ann):
    checkout.roll_out(users=[ann])
    assert not checkout.on(visitor_of(request_of(AnonymousUser())).with_facts(key=str(ann.pk)))


async def test_blocking_call_gives_up_when_the_thread_waits_for_the_loop(checkout, monkeypatch, caplog):
    monkeypatch.setattr(request_thread, "TIMEOUT", 0.01)
    await checkout.aroll_out(staff=True)
    released = threading.Event()
    user = SimpleLazyObject(lambda: released.wait(PATIENCE) and AnonymousUser())
    try:
        assert checkout.explain(user)[:2] == (False, Reason.ERROR)
    finally:
        released.set()
    assert "await aon()" in caplog.text


@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("checkout")
async def test_an_async_page_lives_through_a_rollout_under_an_asgi_server(settings, ann):
    settings.ROOT_URLCONF, settings.MIDDLEWARE = flag_views.__name__, MIDDLEWARE
    client = Client()
    await sync_to_async(client.force_login)(ann)
    headers = [(b"host", b"testserver"), (b"cookie", f"sessionid={client.cookies['sessionid'].value}".encode())]

    async def page():
        communicator = HttpCommunicator(ASGIHandler(), "GET", "/async-tag", headers=headers)
        response = await communicator.get_response(PATIENCE)
        await communicator.wait(PATIENCE)
        return response["body"]

    await flag_views.flag.aset(True)
    assert await page() == b"True"
    await flag_views.flag.aroll_out(percent=0, groups=["beta"])
    assert await page() == b"False"
    await flag_views.flag.aroll_out(users=[ann])
    assert await page() == b"True"
    await flag_views.flag.aset(False)
    assert await page() == b"False"
