"""Which address a request counts for."""

import socket
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection

import pytest
from django.core.checks import run_checks
from django.test import RequestFactory

from dref_django import Limit, client_address
from dref_django.limits.addresses import SUSPICIOUS
from tests.limits.conftest import logged
from tests.support.patience import PATIENCE

CLIENT, FORGED, PROXY = "203.0.113.7", "198.51.100.1", "10.0.0.1"


def address(peer, forwarded=None, header="X-Forwarded-For"):
    return client_address(RequestFactory().get("/", REMOTE_ADDR=peer, headers={header: forwarded} if forwarded else {}))


@pytest.mark.parametrize(
    ("trusted", "peer", "forwarded", "counted"),
    [
        (None, CLIENT, FORGED, CLIENT),
        (None, "127.0.0.1", FORGED, "127.0.0.1"),
        (None, "", FORGED, ""),
        (["10.0.0.0/8"], CLIENT, f"{FORGED}, {PROXY}", CLIENT),
        (["10.0.0.0/8"], PROXY, f"{FORGED}, {CLIENT},10.2.3.4", CLIENT),
        ("10.0.0.0/8, ::1", f"::ffff:{PROXY}", f"{CLIENT}:4711", CLIENT),
        (["::1"], "::1", "[2001:DB8:0:1::9]:443", "2001:db8:0:1::/64"),
        ([PROXY], PROXY, None, PROXY),
        ([PROXY], PROXY, f"{FORGED}, unknown", PROXY),
        ([PROXY], PROXY, f"{FORGED},", PROXY),
        pytest.param([PROXY], PROXY, "\x00é," * 10_000 + CLIENT, CLIENT, id="long"),
        (["unix"], "", f"{FORGED}, {CLIENT}", CLIENT),
        (["unix", PROXY], PROXY, f"{CLIENT}, unix:", CLIENT),
        (1, PROXY, f"{FORGED}, {CLIENT}", CLIENT),
        ("2", "", f"{FORGED}, {CLIENT}, {PROXY}", CLIENT),
        (3, PROXY, CLIENT, CLIENT),
    ],
)
def test_forwarded_addresses_count_only_from_trusted_proxies(settings, trusted, peer, forwarded, counted):
    settings.DREF_LIMITS = {"TRUSTED_PROXIES": trusted}
    assert address(peer, forwarded) == counted


@pytest.mark.parametrize(
    ("header", "text"), [("X-Real-IP", CLIENT), ("Forwarded", f'for={FORGED}, proto=https;For="{CLIENT}:80";by=_x')]
)
def test_other_headers(settings, header, text):
    settings.DREF_LIMITS = {"TRUSTED_PROXIES": 1, "PROXY_HEADER": header}
    assert (address(PROXY, text, header), address(PROXY, FORGED)) == (CLIENT, PROXY)


def test_ipv6_counts_by_network_unless_it_wraps_ipv4(settings):
    assert address("2001:db8:1:2::1") == address("2001:db8:1:2:ffff::2%eth0") != address("2001:db8:1:3::1")
    for wrapping in (f"::ffff:{CLIENT}", f"64:ff9b::{CLIENT}", "2002:cb00:7107:5::1", "2001:0:1:2:0:0:34ff:8ef8"):
        assert address(wrapping) == CLIENT
    settings.DREF_LIMITS = {"IPV6_PREFIX": "48"}
    assert address("2001:db8:1:2::1") == "2001:db8:1::/48"


@pytest.mark.parametrize(
    ("trusted", "requests", "warnings"),
    [
        (None, [(PROXY, CLIENT)], 1),
        (None, [("",)], 1),
        (None, [("127.0.0.1", "https", "X-Forwarded-Proto")], 1),
        (1, [(PROXY, f"{CLIENT}, 10.0.0.2")], 1),
        (1, [(PROXY, CLIENT)], 0),
        (None, [(CLIENT, CLIENT)], 0),  # the server has read the header
        (None, [("127.0.0.1",)], 0),
        (None, [(CLIENT, FORGED), (CLIENT,)], 0),
    ],
)
def test_warns_once_if_all_traffic_comes_through_an_untrusted_proxy(settings, caplog, trusted, requests, warnings):
    settings.DREF_LIMITS = {"TRUSTED_PROXIES": trusted}
    for request in requests * 3 * SUSPICIOUS:
        address(*request)
    assert len(logged(caplog, "untrusted_proxy")) == warnings


@pytest.mark.parametrize(
    "wrong",
    [
        {"PROXIES": 1},
        *({"TRUSTED_PROXIES": each} for each in ("nginx", True, -1, ["0.0.0.0/0"], "*")),
        {"PROXY_HEADER": ""},
        {"IPV6_PREFIX": 129},
        {"UNAVAILABLE": "open"},
        {"RESPONSE": "no.such.view"},
    ],
)
def test_a_wrong_setting_is_an_error_of_the_checks(settings, wrong):
    settings.DREF_LIMITS = wrong
    (message,) = [each for each in run_checks(tags=["dref"]) if each.id == "dref.E140"]
    assert next(iter(wrong)) in message.msg


def test_the_deploy_check_asks_for_the_proxies(settings):
    def is_asked():
        return "dref.W144" in [each.id for each in run_checks(tags=["dref"], include_deployment_checks=True)]

    settings.DREF_LIMITS = {}
    logins = Limit("logins", "5/m")
    assert is_asked()
    settings.REST_FRAMEWORK = {"NUM_PROXIES": 1}
    assert is_asked(), f"{logins} does not read it"
    for named in (0, [PROXY]):
        settings.DREF_LIMITS = {"TRUSTED_PROXIES": named}
        assert not is_asked()


SITE = """
from django.conf import settings
settings.configure(
    SECRET_KEY="s", ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__, DREF_LIMITS={"TRUSTED_PROXIES": ["127.0.0.1"]}
)
from django.core.asgi import get_asgi_application
from django.http import HttpResponse
from django.urls import path
from dref_django import client_address
application = get_asgi_application()
urlpatterns = [path("", lambda request: HttpResponse(client_address(request)))]
"""


@pytest.mark.trial
def test_a_client_cannot_choose_its_address_when_daphne_reads_the_header(tmp_path):
    def counted(headers):
        with closing(HTTPConnection(*listener.getsockname(), timeout=PATIENCE)) as connection:
            connection.request("GET", "/", headers=headers)
            return connection.getresponse().read().decode()

    (tmp_path / "shop.py").write_text(SITE)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [
            sys.executable,
            "-m",
            "daphne",
            "--proxy-headers",
            "--fd",
            str(listener.fileno()),
            "shop:application",
        ]
        with subprocess.Popen(command, cwd=tmp_path, pass_fds=[listener.fileno()]) as server:
            try:
                for forwarded in (CLIENT, f"{FORGED}, {CLIENT}", f"x, {CLIENT}", f"{FORGED}, {CLIENT}, 127.0.0.1"):
                    assert counted({"X-Forwarded-For": forwarded}) == CLIENT
                    assert counted({"X-Forwarded-For": forwarded, "X-Forwarded-Port": "4711"}) == CLIENT
            finally:
                server.kill()
