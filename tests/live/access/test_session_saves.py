"""What a background request stores if the project calls `save()` itself, and what it logs about replaced entries."""

import html
import re
import secrets
import time

import pytest
from asgiref.sync import async_to_sync
from django.contrib.sessions.models import Session
from django.http import HttpResponse
from django.template import engines
from django.urls import path

from dref_django.core.hooks import background_requests
from dref_django.live.access import handshake
from tests.live.access import handshakes

pytestmark = pytest.mark.django_db(transaction=True)
install = handshakes.install
REFRESH = {"DRef-Refresh": "a"}


def badge(request, options=""):
    source = f'{{% load dref %}}{{% dref_block "test.unread" {options} %}}3{{% enddref_block %}}'
    return HttpResponse(engines["django"].from_string(source).render({}, request))


def pair(request):
    request.session["pairing_secret"] = secrets.token_hex()
    return badge(request, request.GET.get("options", ""))


def note_and_save(request):
    request.session["seen"] = time.time()
    request.session.save()
    return HttpResponse()


urlpatterns = [path("badge/", badge), path("pair/", pair), path("poll/", note_and_save)]
TIMERS = {
    "time": note_and_save,
    "expiry": lambda request: request.session.set_expiry(900) or request.session.save(),
    "bare": lambda request: request.session.save(),
    "async": lambda request: async_to_sync(request.session.asave)(),
}


@pytest.fixture(autouse=True)
def _site(settings, client, monkeypatch):
    settings.ROOT_URLCONF = __name__
    monkeypatch.setattr(background_requests, "_logged_entries", set())
    assert client.session.session_key


def stored():
    session = Session.objects.get()
    return session.get_decoded(), session.expire_date


@pytest.mark.parametrize("timer", TIMERS)
@pytest.mark.parametrize("engine", ["db", "cached_db"])
def test_idle_timer_that_saves_the_session_runs_out(client, install, settings, timer, engine):
    @install
    def middleware(request, get_response):
        TIMERS[timer](request)
        return get_response(request)

    settings.SESSION_ENGINE = f"django.contrib.sessions.backends.{engine}"
    client.get("/badge/")
    before = stored()
    assert not client.get("/badge/", headers=REFRESH).cookies
    cookie = f"sessionid={client.session.session_key}".encode()
    visit = async_to_sync(handshake.serve)({"type": "websocket", "headers": [(b"cookie", cookie)]})
    assert visit.has_reached_view
    assert stored() == before
    client.get("/badge/")
    assert stored() != before


def test_real_change_is_stored_at_once_and_without_the_time(client, install):
    client.get("/poll/")
    before, _ = stored()

    @install
    def middleware(request, get_response):
        request.session["is_busy"] = True
        note_and_save(request)
        assert stored()[0] == {**before, "is_busy": True}
        del request.session["is_busy"]
        return get_response(request)

    assert client.get("/badge/", headers=REFRESH).status_code == 200
    assert stored()[0] == before


def test_post_to_a_view_of_the_project_saves_its_time_whatever_its_header(client):
    client.get("/poll/")
    before, _ = stored()
    client.post("/poll/", headers={"DRef-Refresh": "poll"})
    assert stored()[0]["seen"] > before["seen"]


def test_replaced_entry_is_logged_once_without_its_value(client, caplog):
    values = []
    for headers in ({}, REFRESH, REFRESH):
        client.get("/pair/", headers=headers)
        values.append(client.session["pairing_secret"])
    (line,) = caplog.messages
    assert "'pairing_secret'" in line
    assert "url=" in line
    assert f"{__name__}.pair" in line
    assert not any(value in line for value in values)


def test_new_entries_times_and_polls_are_not_logged(client, install, caplog):
    install(lambda request, get_response: note_and_save(request) and get_response(request))
    client.get("/badge/")
    client.get("/pair/", headers=REFRESH)
    client.get("/pair/", headers={"DRef-Refresh": "poll"})
    assert caplog.messages == []


def test_block_with_a_url_leaves_the_entry_of_its_page_alone(client, caplog):
    page = client.get("/pair/", {"options": 'url="/badge/"'}).text
    (url,) = re.findall('"url":"(.*?)"', html.unescape(page))
    before = stored()
    assert client.get(url, headers=REFRESH).status_code == 200
    assert stored() == before
    assert caplog.messages == []
