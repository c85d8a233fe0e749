"""The admin's pages of logs and their consumers."""

from dataclasses import dataclass

import pytest
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import Permission, User

from dref_django import Log, backends
from dref_django.core.commands import Write
from dref_django.logs.consumers.checkpoints import checkpoint_name
from dref_django.logs.consumers.states import states
from dref_django.logs.consumers.testing import consume
from dref_django.logs.log import undeclared
from dref_django.logs.pages import open_name
from tests.admin.conftest import ROOT
from tests.logs.consumers.conftest import billing, deploy, state
from tests.settings import NOWHERE_REDIS
from tests.support.own_logs import empty_store, own_logs  # noqa: F401
from tests.support.patience import FOR_EVER

LIST = f"{ROOT}logs/"
LOG = f"{ROOT}logs/events/?name=orders"
CONSUMER = f"{ROOT}logs/consumer/?name=orders&consumer=billing"
MARKUP = "<script>alert(1)</script>"


@pytest.fixture
def orders(empty_store):  # noqa: F811
    return Log("orders", type=int)


@pytest.fixture
def failing(orders):
    """The handler, and the position at which it fails."""
    handler = billing(orders, bad={1}, backoff=FOR_EVER)
    position, _ = orders.append(1), orders.append(2)
    consume(orders, raise_errors=False)
    return handler, str(position)


def press(client, action, url=CONSUMER, **fields):
    return client.post(url, {"action": action, **fields}, follow=True).text


@pytest.mark.usefixtures("any_backend")
def test_each_page_shows_a_failure(superuser):
    log = Log("orders")
    billing(log, bad={1}, backoff=FOR_EVER)
    log.append(1)
    consume(log, raise_errors=False)
    assert "FAILING" in superuser.get(LIST, {"q": "ord"}).text
    assert "FAILING" in superuser.get(LIST, {"q": "RDERS"}).text
    for url in (LOG, CONSUMER):
        assert "cannot bill 1" in superuser.get(url).text


@pytest.mark.usefixtures("empty_store")
def test_the_pages_of_events_show_each_once_and_cost_the_same_in_any_log(superuser, monkeypatch):
    log, backend, read = Log("orders", keep=3000), backends.get_backend(), []
    execute = backend.execute

    def counting(commands, **options):
        read.extend(each for each in commands if "dref.log" in repr(each))
        return execute(commands, **options)

    for number in range(120):
        log.append(number)
    url, shown = LOG, []
    while url:
        context = superuser.get(url).context
        url = context["following"]
        shown += [int(row["text"]) for row in context["events"]]
    assert shown == list(range(119, -1, -1))

    for _ in range(4000):
        log.append("x" * 100)
    monkeypatch.setattr(backend, "execute", counting)
    for url in (LIST, LOG, f"{LOG}&before=2000"):
        read.clear()
        assert superuser.get(url).status_code == 200
        assert len(read) < 25
    assert superuser.get(f"{LOG}&before=1001").context["events"] == []
    assert superuser.get(f"{LOG}&before=0").context["events"] == []


@pytest.mark.usefixtures("empty_store")
def test_text_stays_text(superuser):
    log = Log(MARKUP)

    @log.consumer("billing", backoff=FOR_EVER)
    def bill(event):
        raise RuntimeError(event.value)

    log.append(MARKUP)
    consume(log, raise_errors=False)
    query = {"name": MARKUP, "consumer": "billing"}
    pages = [superuser.get(f"{LIST}{page}", query) for page in ("", "events/", "consumer/")]
    pages.append(superuser.post(f"{LIST}consumer/", {"action": "seek", "position": MARKUP}, query_params=query))
    assert all("&lt;script&gt;" in page.text and MARKUP not in page.text for page in pages)


def test_what_cannot_be_read_hides_nothing_else(superuser, orders):
    for value in ("no number", "x" * 100_000, 4711):
        undeclared("orders").append(value)
    undeclared("broken").append(1)
    backends.get_backend().execute(
        [Write(open_name("broken"), b"?"), Write(checkpoint_name("orders", "billing"), b"?")]
    )
    assert all(part in superuser.get(LOG).text for part in ("cannot be read", "prints it", "4711", "STOPPED"))
    assert all(part in superuser.get(LIST).text for part in ("is damaged", "?name=orders"))
    assert "is damaged" in superuser.get(CONSUMER).text
    assert superuser.get(f"{LIST}events/?name=broken").status_code == 503


def test_a_server_that_is_away_is_said_to_be(superuser, settings):
    settings.DREF_BACKEND = {"BACKEND": "redis", "TIMEOUT": 0.1, "OPTIONS": {"URL": NOWHERE_REDIS}}
    assert [superuser.get(url).status_code for url in (LIST, LOG, CONSUMER)] == [503] * 3


@pytest.mark.usefixtures("failing")
def test_what_does_not_exist_is_not_found(superuser):
    urls = (f"{LIST}events/", f"{LOG}s", f"{LOG}&before=x", f"{CONSUMER}s", f"{LOG}%00")
    assert {superuser.get(url).status_code for url in urls} == {404}
    assert {superuser.post(url, {"action": "other"}).status_code for url in (LOG, CONSUMER)} == {404}


def test_an_event_is_set_aside_once_and_retried(superuser, orders, failing):
    handler, position = failing
    assert "was dead-lettered" in press(superuser, "skip", position=position)
    assert "Nothing was done" in press(superuser, "skip", position=position)
    handler.bad.clear()
    assert "will be retried" in press(superuser, "retry", position=position)
    consume(orders)
    assert sorted(handler.handled) == [1, 2]
    entries = LogEntry.objects.order_by("pk").values_list("object_repr", "change_message")
    assert [*entries] == [
        ("consumer orders:billing", f"The event {position} was dead-lettered."),
        ("consumer orders:billing", f"The event {position} will be retried."),
    ]


def test_what_loses_events_asks_first(superuser, orders, failing):
    position = failing[1]
    press(superuser, "skip", position=position)
    deploy()
    steps = [
        ("discard", CONSUMER, position, lambda: state(orders).aside),
        ("seek", CONSUMER, "newest", lambda: state(orders).lag),
        ("forget", CONSUMER, "", lambda: states(orders)),
        ("clear", LOG, "", lambda: orders.info().count),
    ]
    for action, url, position, remaining in steps:
        assert "Yes, do it" in press(superuser, action, url, position=position)
        assert remaining()
        press(superuser, action, url, position=position, sure="yes")
        assert not remaining()
    assert LogEntry.objects.count() == 5


def test_a_gap_is_accepted_and_a_wrong_position_refused(superuser, orders, failing):
    orders.clear()
    orders.append(3)
    assert "Continue after the gap" in superuser.get(CONSUMER).text
    assert "is not a position" in press(superuser, "seek", position="7\x00", sure="yes")
    press(superuser, "accept_gap")
    consume(orders)
    assert (failing[0].handled, LogEntry.objects.count()) == ([3], 1)


@pytest.mark.parametrize(
    ("rights", "allowed"),
    [
        ("break_lock", set()),
        ("view_ref", {"look"}),
        ("change_ref", {"look", "skip", "accept_gap", "seek", "retry", "retry_all"}),
        ("view_ref delete_ref", {"look", "discard", "forget", "clear"}),
    ],
)
def test_each_action_needs_its_permission(client_of, failing, rights, allowed):
    client = client_of("staff")
    User.objects.get().user_permissions.set(Permission.objects.filter(codename__in=rights.split()))
    statuses = {client.get(url).status_code for url in (LIST, LOG, CONSUMER)}
    assert statuses == {200 if "look" in allowed else 403}
    assert ("Dead-letter this event" in client.get(CONSUMER).text) == ("skip" in allowed)
    for action in ("skip", "accept_gap", "seek", "retry", "retry_all", "discard", "forget", "clear"):
        answer = client.post(LOG if action == "clear" else CONSUMER, {"action": action, "position": failing[1]})
        assert (action, answer.status_code != 403) == (action, action in allowed)


@dataclass
class Paid:
    order: int


@pytest.mark.usefixtures("empty_store")
@pytest.mark.parametrize(("kind", "value"), [(None, {"order": 2**62}), (Paid, Paid(2**62))])
def test_large_integer_is_shown_as_a_number(superuser, kind, value):
    log = Log("orders", type=kind)
    log.append(value)
    assert superuser.get(LOG).context["events"][0]["text"] == f'{{"order": {2**62}}}'


def test_position_that_was_rejected_stays_in_its_input(superuser, failing):
    assert 'name="position" value="newst"' in press(superuser, "seek", position="newst", sure="1")
    assert 'name="position" value=""' in press(superuser, "seek", position="newest", sure="1")
