"""Every action of the admin ends in a redirect and one true message, also after a double click or in an outage."""

import threading
import time
from collections.abc import Callable
from typing import NamedTuple

import pytest
from django.contrib import messages
from django.contrib.admin.models import LogEntry
from django.db import connection

from dref_django import Counter, DRef, Flag, Limit, Log, backends, schedule
from dref_django.backends.identity import comparison, damage
from dref_django.backends.retry import NotSent, ReplyLost
from dref_django.core.commands import CHANGES, Acquire, Break, Status
from dref_django.locks.inspection import lock_info
from dref_django.logs.consumers.states import states
from dref_django.logs.consumers.testing import consume
from dref_django.logs.pages import REGISTER
from dref_django.refs import catalog
from dref_django.schedules import declared, records, undeclared
from dref_django.schedules.states import changed_times
from tests.admin.conftest import ROOT, break_url, change_url
from tests.admin.forms import Form
from tests.logs.consumers.conftest import billing, deploy
from tests.support.kinds import installed, make
from tests.support.own_logs import own_logs  # noqa: F401
from tests.support.patience import FOR_EVER, PATIENCE

pytestmark = pytest.mark.usefixtures("own_schedules")
TIMEOUT = 0.01


class Post(NamedTuple):
    url: str
    data: dict
    state: Callable[[], object]
    """Returns what the action changes. It also keeps the declarations alive."""


def switch_flag(client, name):
    flag = Flag(name)
    return Post(f"{ROOT}flags/{name}/change/", {"seen": "0-0", "state": "on", "q": ""}, flag.state)


def roll_out(client, name):
    flag, url = Flag(name), f"{ROOT}flags/{name}/change/"
    return Post(url, Form(client.get(url)).data | {"state": "some", "percent": "50"}, flag.state)


def save_settings(client, name):
    owner = type(name.title(), (), {"fee": DRef(name, 1)})
    url = f"{ROOT}settings/{owner.__module__}.{owner.__name__}/form/"
    return Post(url, Form(client.get(url)).edited({"Fee": "2"}), lambda: (owner, owner.fee.get()))


def save_json(client, name):
    return Post(change_url(name), {"version": 0, "value": "2"}, Counter(name).get)


def revert(client, name):
    ref = DRef(name, 0, history=5)
    for value in (1, 2):
        ref.set(value)
    data = {"version": ref.version(), "value": "1", "revert": ref.history()[0].when.isoformat()}
    return Post(change_url(name), data, ref.get)


def reset(client, name):
    ref = Counter(name)
    ref.set(5)
    return Post(f"{ROOT}{name}/delete/", {"version": ref.version()}, ref.get)


def delete(client, name):
    catalog.put(name, 5, expect=None)
    return Post(f"{ROOT}{name}/delete/", {"version": catalog.find(name).version}, lambda: catalog.find(name) is None)


def of_schedule(button):
    def prepare(client, name):
        schedule(every=3600, name=name)(print)
        if button in ("resume", "forget"):
            records.pause(name, "ann")
        if button == "reset":
            records.change_times_and_zone(name, "ann", "@every 5m", "")
        if button == "forget":
            declared.DECLARED.clear()

        def state():
            found = [(each.state.paused_by, each.state.requests) for each in records.statuses("default")]
            return found, changed_times("default").get(), len(undeclared.find("default"))

        return Post(f"{ROOT}schedules/", {"name": name, "action": button}, state)

    return pytest.param(prepare, id=f"{button} schedule")


def change_times(client, name):
    schedule(every=3600, name=name)(print)
    url, data = f"{ROOT}schedules/times/?name={name}", {"expression": "@every 5m", "timezone": ""}
    shown = client.post(url, data).context
    data |= {"seen": shown["seen"], "previewed": shown["preview"]["key"], "save": ""}
    return Post(url, data, changed_times("default").get)


def clear_log(client, name):
    log = Log(name)
    log.append(1)
    return Post(f"{ROOT}logs/events/?name={name}", {"action": "clear", "sure": "1"}, lambda: log.info().count)


def of_consumer(button):
    def prepare(client, name):
        log, url = Log(name), f"{ROOT}logs/consumer/?name={name}&consumer=billing"
        billing(log, bad={1}, backoff=FOR_EVER)
        data = {"position": str(log.append(1)), "sure": "1"}
        consume(log, raise_errors=False)
        if button in ("retry", "retry_all", "discard"):
            client.post(url, data | {"action": "skip"}, follow=True)
        if button == "accept_gap":
            log.clear()
            log.append(2)
        if button == "forget":
            deploy()

        def state():
            return [(ref.name, ref.version) for ref in catalog.page("dref.", reserved=True, limit=1000)[0]]

        return Post(url, data | {"action": button}, lambda: (state(), len(states(log))))

    return pytest.param(prepare, id=f"{button} consumer")


def reset_limit(client, name):
    limit = Limit(name, "5/h")
    limit.take("ann")
    return Post(f"{ROOT}limits/?name={name}", {"key": "ann", "reset": "1"}, lambda: limit.usage("ann")[0].used)


def break_lock(client, name):
    (reply,) = backends.get_backend().execute([Acquire(f"lock:{name}", "another/1", 600_000_000)])
    return Post(break_url(name, reply.token), {}, lambda: lock_info(name) is None)


ACTIONS = [switch_flag, roll_out, save_settings, save_json, revert, reset, delete, change_times, clear_log]
ACTIONS += [reset_limit, break_lock, *map(of_schedule, ("pause", "resume", "run", "reset", "forget"))]
ACTIONS += map(of_consumer, ("skip", "accept_gap", "seek", "retry", "retry_all", "discard", "forget"))


def is_change(command):
    # On a Redis Cluster, a new log is registered first. If that fails, the action has not begun.
    return isinstance(command, (*CHANGES, Break)) and not command.name.startswith(REGISTER)


def break_connection(patch, backend, fault):
    """Breaks the way between this thread and the server: at once, or at the first request that changes something.

    Returns a list that gets the number of open database transactions at each request.
    """
    send, execute, thread = backend.send, backend.execute, threading.current_thread()
    depths, is_broken = [], fault == "down"

    def faulty_send(commands, now, timeout):
        nonlocal is_broken
        if threading.current_thread() is not thread:
            return send(commands, now, PATIENCE)
        depths.append(len(connection.atomic_blocks))
        if not is_broken:
            is_broken = any(map(is_change, commands))
            if not is_broken:
                return send(commands, now, PATIENCE)
            if fault == "lost":
                replies = send(commands, now, PATIENCE)
                is_broken = all(reply.status is Status.APPLIED for reply in replies)
                if not is_broken:
                    return replies
                raise ReplyLost
        if fault == "hangs":
            time.sleep(min(timeout, TIMEOUT))
            raise ReplyLost
        raise NotSent

    patch.setattr(backend, "send", faulty_send)
    patch.setattr(backend, "execute", lambda commands, **options: execute(commands, **options | {"timeout": TIMEOUT}))
    return depths


def only_message(page):
    (message,) = page.context["messages"]
    return message


@pytest.fixture(params=["memory", "raft", "postgres", "cluster"])
def backend(request):
    with installed(make(request.param, request)) as found:
        yield found


def post_in_outage(client, backend, fault, post):
    """Returns the message on the page that the POST leads to, while the outage lasts."""
    LogEntry.objects.all().delete()
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", True)
        depths = break_connection(patch, backend, fault)
        answer = client.post(post.url, post.data)
        requests = len(depths)
        page = client.get(answer.url) if answer.status_code == 302 else answer
    assert page.status_code == 503
    assert len(depths) == requests, "the page after the action has waited for the backend again"
    assert set(depths) == {len(connection.atomic_blocks)}
    assert not page.context.get("trouble"), "the message already has the cause"
    message = only_message(page)
    assert message.level == messages.ERROR
    assert "\\x1f" not in str(message)
    return str(message)


@pytest.mark.trial
@pytest.mark.parametrize("prepare", ACTIONS)
def test_outage(backend, superuser, prepare):
    for fault in ("down", "refuses", "hangs", "lost"):
        post = prepare(superuser, fault)
        before = post.state()
        text = post_in_outage(superuser, backend, fault, post)
        logged = [entry.change_message.endswith("(outcome unknown)") for entry in LogEntry.objects.all()]
        assert text.startswith("“")
        assert (post.state() != before) == (fault == "lost"), fault
        if fault in ("down", "refuses"):
            assert ("Nothing was changed" in text, logged) == (True, []), (fault, text)
        else:
            assert ("may or may not" in text, "Nothing was changed" in text, logged) == (True, False, [True]), text


@pytest.mark.trial
@pytest.mark.parametrize("fault", ["down", "hangs", "lost"])
def test_outage_while_a_loss_is_accepted(backend, superuser, fault):
    Counter("views").increment()
    damage.note(backend, damage.Cause.SET_BACK)
    post = Post(f"{ROOT}health/accept/", {"store": comparison.find_loss(backend).label}, list)
    text = post_in_outage(superuser, backend, fault, post)
    assert ("Nothing was changed" in text, "may have been accepted" in text) == (fault == "down", fault != "down")


@pytest.mark.usefixtures("backend")
@pytest.mark.parametrize("backend", ["memory"], indirect=True)
@pytest.mark.parametrize("prepare", ACTIONS)
@pytest.mark.parametrize("gets_first_reply", [True, False])
def test_double_click(superuser, prepare, gets_first_reply):
    post = prepare(superuser, "twice")
    before = post.state()
    superuser.post(post.url, post.data)
    if not gets_first_reply:
        del superuser.cookies["messages"]
    page = superuser.post(post.url, post.data, follow=True)
    message = only_message(page)
    assert (page.status_code, post.state() != before) == (200, True)
    assert message.level == messages.SUCCESS or not gets_first_reply
    assert message.level != messages.ERROR
    assert "Somebody else" not in str(message)


@pytest.mark.parametrize("backend", ["memory"], indirect=True)
@pytest.mark.parametrize(("kind", "prepare"), [("switcher", switch_flag), ("breaker", break_lock)])
def test_user_without_access_to_refs_learns_that_nothing_was_changed(backend, client_of, kind, prepare):
    client = client_of(kind)
    text = post_in_outage(client, backend, "down", prepare(client, "sale"))
    assert text.endswith("”: Nothing was changed. Try again, or contact the site's administrator.")


@pytest.mark.trial
@pytest.mark.parametrize("backend", ["cluster"], indirect=True)
def test_form_that_is_saved_in_part_says_which(backend, superuser, monkeypatch):
    owner = type("Split", (), {"fee": DRef("fee", 1), "tip": DRef("tip", 1)})
    url = f"{ROOT}settings/{owner.__module__}.Split/form/"
    data = Form(superuser.get(url)).edited({"Fee": "2", "Tip": "2"})
    put = catalog.put

    def fail_for_the_tip(name, *args, **options):
        if name == "tip":
            raise backend.unreachable("the server", ConnectionRefusedError())
        return put(name, *args, **options)

    monkeypatch.setattr(catalog, "put", fail_for_the_tip)
    text = str(only_message(superuser.post(url, data, follow=True)))
    assert "The value of Fee was changed. Your other changes were not saved." in text
    assert (owner.fee.get(), owner.tip.get(), LogEntry.objects.count()) == (2, 1, 1)


@pytest.mark.usefixtures("backend")
@pytest.mark.parametrize("backend", ["memory"], indirect=True)
def test_message_has_only_the_tag_of_its_level(superuser):
    # Themes build a class from the tags, as Grappelli does, or compare them with "success".
    post = switch_flag(superuser, "sale")
    assert '<li class="success">' in superuser.post(post.url, post.data, follow=True).text
