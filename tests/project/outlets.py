"""A site with marked secrets, and the outlets through which they could leave it. See `test_outflow.py`.

An outlet returns all that it has shown. It first asserts that it got the answer for the backend's state, because an
empty or denied response would show no marker either.
"""

import asyncio
import json
import re
import traceback
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import date
from functools import partial
from io import StringIO
from unittest.mock import patch
from urllib.parse import urlencode

import msgpack
import pytest
from asgiref.sync import async_to_sync
from django import forms
from django.contrib import admin
from django.contrib.admin.models import LogEntry
from django.contrib.admin.utils import quote
from django.contrib.auth.backends import ModelBackend
from django.contrib.auth.models import AnonymousUser, Permission, User
from django.core import checks
from django.core.management import CommandError, call_command
from django.test import Client
from django.urls import include, path
from prometheus_client import generate_latest

from dref_django import Counter, DRef, DRefError, Flag, Log
from dref_django.backends import get_backend
from dref_django.backends.retry import ReplyLost
from dref_django.core.commands import Add, Write
from dref_django.live.policy import WATCH, AsRendered
from dref_django.models import Ref
from dref_django.monitoring.health import HealthView
from dref_django.refs.counter import counter_for
from tests.admin.conftest import ROOT, change_url
from tests.admin.forms import Form
from tests.fields.shop.models import Article
from tests.live import client as live
from tests.live.event_streams import listening
from tests.live.polling.client import Poller, page

VALUE = "marked-value"
DEFAULT = "marked-default"
SETTING = "marked-setting"
RULE = "marked-name-in-a-rule"
MISFIT = "marked-misfit"
"""A stored value that doesn't fit its ref's type."""
NODE = "marked-node"
"""What a backend says about its server after a lost reply, as Raft does."""

UNDECLARED = "outflow.undeclared"
"""The name of a stored string. Only the backend can tell that it is not a counter."""

urlpatterns = [
    path("", page),
    path("", include("dref_django.live.ofrep")),
    path("admin/", admin.site.urls),
    path("dref/", include("dref_django.urls")),
    path("health/", HealthView.as_view()),
]


class GuestPolicy(AsRendered):
    """Guests may change everything, but watch only what is public or rendered."""

    needs_middleware = False

    def allows(self, user, ref_name, action):
        return action != WATCH or ref_name.startswith("outflow.public") or super().allows(user, ref_name, action)

    def allows_log(self, user, log_name, action):
        return log_name.startswith("outflow.public")


@dataclass
class Contract:
    plan: str = "free"
    ends: date | None = None


class MarkedSite:
    """Declares the refs, and stores the secrets if the backend works."""

    def __init__(self, works, registry, spans, caplog):
        class Payments:
            token = DRef("outflow.token", "")
            beta = Flag("outflow.public.beta")

        self.works = works
        self.registry = registry
        self.spans = spans
        self.caplog = caplog
        self.settings = Payments
        self.key = DRef("outflow.key", DEFAULT)
        self.account = DRef("outflow.account", {"plan": "free", "key": DEFAULT})
        self.contract = DRef("outflow.contract", Contract())
        self.votes = Counter("outflow.public.votes")
        self.news = Log("outflow.public.news")
        self.orders = Log("outflow.orders")
        if works:
            self.key.set(VALUE)
            self.account.set({"plan": "paid", "key": VALUE})
            call_command("dref", "set", UNDECLARED, json.dumps(VALUE), "--new", stdout=StringIO())
            self.orders.append(VALUE)
            Payments.token.set(SETTING)
            Payments.beta.roll_out(users=[RULE])
            Article.objects.create(title="a", label=VALUE)


# --- guests ---------------------------------------------------------------------------------------------------------

FLAG = '{% dref_flag "outflow.key" %}on{% enddref_flag %}'
PARTS = [
    FLAG,
    '{% dref_flag "outflow.account" field="key" %}on{% enddref_flag %}',
    '{% dref_flag "outflow.public.beta" %}on{% enddref_flag %}',
    '{% dref "outflow.account" field="plan" %}',
    '{% dref "outflow.key"|length %}',
]
"""Tags that show something about a secret, but not the secret."""


def rendered(source, site):
    html = Client().get("/", {"tag": source}).text
    assert html.count("<dref-") == source.count("{% dref")
    return html


@async_to_sync
async def socket_changes(site):
    requests = [
        ("increment", {"name": site.votes.name}, "written"),
        ("set", {"name": site.votes.name, "value": 1}, "written"),
        ("increment", {"name": UNDECLARED}, "wrong-kind"),
        ("compare_and_set", {"name": site.key.name, "value": "", "version": 0}, "conflict"),
        ("join", {"rooms": ["outflow.public.room"]}, "joined"),
    ]
    answers = []
    async with live.Client(AnonymousUser()) as client:
        await client.expect("hello")
        for action, fields, outcome in requests:
            await client.say(action, **fields)
            while (answer := await client.hear())["type"] == "ping":
                answers.append(answer)
            answers.append(answer)
            expected = {outcome} if site.works else {"unavailable", "outcome-unknown"}
            assert _kind(answer) in expected
    return json.dumps(answers)


@async_to_sync
async def socket_watches(site):
    async with live.Client(AnonymousUser()) as client:
        await client.say("watch", names=[site.key.name, site.votes.name])
        await client.say("follow", logs={site.news.name: {}, site.orders.name: {}})
        return await _watched(client, site)


@async_to_sync
async def event_stream(site):
    query = f"name={site.key.name}&name={site.votes.name}&log={site.news.name}&log={site.orders.name}"
    async with listening(query, AnonymousUser()) as stream:
        return await _watched(stream, site)


async def _watched(client, site):
    """Returns the messages, once the secrets are denied and the public names have an answer."""
    outcomes = {"snapshot", "events"} if site.works else {"back-end"}
    messages = []
    async with asyncio.timeout(live.TIMEOUT):
        while not {"forbidden", *outcomes} <= set(map(_kind, messages)):
            messages.append(await client.hear())
    return json.dumps(messages)


def _kind(message):
    return message.get("code", message["type"])


def polls(site):
    pollers = [Poller.of_tag(tag, Client()) for tag in PARTS]
    pollers.append(Poller(site.key.name, site.votes.name))
    answers = [poller.request().text for poller in pollers]
    outcome = "snapshot" if site.works else "back-end"
    assert all(outcome in answer for answer in answers), answers
    return "\n".join(answers)


def misfit_on_a_page(site):
    """Shows one field of a value on each transport, after another field has stopped fitting its type."""
    poller = Poller.of_tag('{% dref "outflow.contract" field="plan" %}', Client())
    stored = msgpack.packb({"plan": "paid", "ends": MISFIT})
    get_backend().execute([Write(site.contract.name, stored)])
    answers = [poller.request().text, *_first_errors(**poller.wanted)]
    assert all("invalid-value" in answer for answer in answers), answers
    return "\n".join(answers)


@async_to_sync
async def _first_errors(names, rights):
    query = urlencode({"name": names[0], "rights": json.dumps(rights)})
    async with live.Client(AnonymousUser()) as socket, listening(query, AnonymousUser()) as stream:
        await socket.say("watch", names=names, rights=rights)
        return [await _first_error(socket), await _first_error(stream)]


async def _first_error(client):
    async with asyncio.timeout(live.TIMEOUT):
        while (message := await client.hear())["type"] != "error":
            pass
    return json.dumps(message)


@contextmanager
def _losing_replies(counter):
    """Async increments of the counter get no reply, and the backend finds no trace of them."""
    backend = get_backend()
    send = backend.asend

    async def losing(commands, *rest):
        if any(isinstance(each, Add) and each.name == counter.name for each in commands):
            error = ReplyLost()
            error.advice = NODE
            raise error
        return await send(commands, *rest)

    with patch.object(backend, "asend", losing):
        yield


@async_to_sync
async def lost_reply_on_a_page(site):
    async with live.Client(AnonymousUser()) as client:
        with _losing_replies(site.votes):
            await client.say("increment", name=site.votes.name)
            answer = await _first_error(client)
    assert "outcome-unknown" in answer
    return answer


def ofrep(site):
    ask = partial(Client().post, data={"context": {"targetingKey": "ann"}}, content_type="application/json")
    responses = [ask(f"/ofrep/v1/evaluate/flags{end}") for end in ("", "/outflow.public.beta", "/outflow.key")]
    text = "\n".join(response.text for response in responses)
    if site.works:
        assert "outflow.public.beta" in text
        assert '"value"' in text
    else:
        assert [response.status_code for response in responses[:2]] == [503, 503]
    return text


def health(site):
    response = Client().get("/health/")
    assert response.status_code == (200 if site.works else 503)
    return response.text


def form_errors(site):
    """Submits a form that masks the stored value, and one that has a password input."""
    masked = forms.modelform_factory(Article, fields=["title", "label"])
    password = forms.modelform_factory(Article, masked, widgets={"label": forms.PasswordInput})
    data = {"title": "", "label": "new", "initial-label": "****"}
    html = ""
    for kind in (masked, password):
        form = kind(data, instance=Article.objects.get(), initial={"label": "****"})
        assert form.errors
        html += str(form)
    assert "Somebody else" in html
    return html


# --- staff ----------------------------------------------------------------------------------------------------------

PERMISSIONS = (
    "view_ref",
    "change_ref",
    "delete_ref",
    "break_lock",
    "view_setting",
    "change_setting",
    "view_flag",
    "change_flag",
)


class CachedUsers(ModelBackend):
    """Saves the queries for the user and the permissions, which would take most of the time of a denied request."""

    users = {}

    def get_user(self, user_id):
        return self.users[user_id]


def _staff(username, codename):
    user = User.objects.create(username=username, is_staff=True)
    user.user_permissions.add(Permission.objects.get(content_type__app_label="dref_django", codename=codename))
    CachedUsers.users[user.pk] = user
    client = Client()
    client.force_login(user)
    return client


def _admin_urls(site):
    """Yields the URL of every page of the admin, including pages that are added later."""
    owner = f"{site.settings.__module__}.{site.settings.__qualname__}"
    names = (site.key.name, site.settings.token.name, site.settings.beta.name)
    for route in sorted({str(each.pattern) for each in admin.site.get_model_admin(Ref).get_urls()}):
        if "<" not in route:
            yield f"{ROOT}{route}?q=outflow&name={site.orders.name}&kind=lock&token=1"
        elif route.endswith("/form/"):
            yield ROOT + re.sub("<.*>", quote(owner), route)
        elif site.works:
            yield from (ROOT + re.sub("<.*>", name, route) for name in names)
        else:  # all names get the same error
            yield ROOT + re.sub("<.*>", site.settings.beta.name, route)


def admin_pages(codename, site):
    client = _staff(codename, codename)
    responses = [client.get(url) for url in _admin_urls(site)]
    statuses = {each.status_code for each in responses}
    if codename == "delete_ref":  # alone, it allows nothing
        assert 403 in statuses
    else:
        assert (200 if site.works else 503) in statuses
    responses += [client.get("/admin/"), client.get("/health/")]
    return "\n".join(each.text for each in responses)


def audit_log(site):
    client = _staff("editor", "change_ref")
    url = change_url(site.key.name) + "?json"
    response = client.post(url, Form(client.get(url)).data | {"value": json.dumps(f"another {VALUE}")})
    assert response.status_code == 302
    return str(LogEntry.objects.values().get())


# --- operators ------------------------------------------------------------------------------------------------------


def exceptions(site):
    """Increments a string, which fails whether or not the backend works."""
    counter = counter_for(UNDECLARED, "default")
    lines = []
    for increment in (counter.increment, async_to_sync(counter.aincrement)):
        with pytest.raises(DRefError) as raised:
            increment()
        lines += traceback.format_exception(raised.value)
    return "".join(lines)


def system_checks(site):
    """Runs the checks of `check --deploy`. A backend that works may give them nothing to report."""
    messages = checks.run_checks(tags=["dref"], include_deployment_checks=True)
    assert site.works or any(each.is_serious() for each in messages)
    return "\n".join(map(str, messages))


def commands(lines, site):
    text = ""
    for line in lines:
        output = StringIO()
        try:
            call_command("dref", *line.split(), stdout=output, stderr=output)
        except CommandError as error:
            assert not str(error).startswith("Error: "), "the arguments are wrong"  # noqa: PT017
            output.write(str(error))
        except SystemExit:  # it has printed its problems
            pass
        assert output.getvalue(), line
        text += output.getvalue()
    return text


def metrics(site):
    text = generate_latest(site.registry).decode()
    assert '="default"' in text
    return text


def traces(site):
    spans = site.spans.get_finished_spans()
    assert spans
    return "\n".join(span.to_json(indent=None) for span in spans)


def logs(site):
    assert any(record.name == "dref_django" for record in site.caplog.records)
    return site.caplog.text


OUTLETS = {
    "tags that show a part": partial(rendered, "".join(PARTS)),
    "tags without watch tokens": partial(
        rendered, "{% load cache %}{% cache 0 a %}" + "".join(PARTS) + "{% endcache %}"
    ),
    "tag that shows the value": partial(rendered, '{% dref "outflow.key" %}'),
    "websocket changes": socket_changes,
    "websocket watches": socket_watches,
    "event stream": event_stream,
    "polls": polls,
    "page of a value that does not fit": misfit_on_a_page,
    "page after a lost reply": lost_reply_on_a_page,
    "OFREP": ofrep,
    "health": health,
    "form errors": form_errors,
    **{codename: partial(admin_pages, codename) for codename in PERMISSIONS},
    "audit log": audit_log,
    "exceptions": exceptions,
    "checks": system_checks,
    "commands about servers": partial(commands, ["status", "doctor", "cluster"]),
    "commands about values": partial(
        commands, ["list outflow", "get outflow.token", "get outflow.key", "rollout outflow.public.beta"]
    ),
    # These come last, because they have recorded all of the above.
    "metrics": metrics,
    "traces": traces,
    "logs": logs,
}
NEED_THE_BACKEND = {
    "form errors",
    "audit log",
    "page of a value that does not fit",
    "page after a lost reply",
    "tags without watch tokens",
}
"""The outlets that have no output in an outage, because they must first read or store a value."""
