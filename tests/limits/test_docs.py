"""The examples of the pages about limits run."""

import re

import pytest
from django.contrib.auth.forms import AuthenticationForm
from django.contrib.auth.models import User
from django.http import HttpResponse

from dref_django import Limit, client_address, limit
from tests.support.examples import ROOT, run_examples


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize("page", ["guide/limits.md", "reference/limits.md"])
def test_every_example_of_the_page_runs(page):
    assert run_examples(f"docs/{page}")


@pytest.fixture(params=["guide/limits.md", "reference/limits.md"])
def login_key(request, rf):
    """Returns the key that the page's `by=` function gives to a posted username."""
    page = (ROOT / "docs" / request.param).read_text()
    (source,) = re.findall(r"`by=(lambda request: [^`]*username[^`]*)`", page)
    function = eval(source, {"User": User})  # noqa: S307
    return lambda name: function(rf.post("/", {"username": name}))


@pytest.mark.parametrize("spelling", ["\uff41da", "\u00aad\u00aa", " ada\u3000", " " * 200 + "ada"])
def test_the_key_for_logins_is_the_same_for_all_spellings_that_the_form_accepts(login_key, spelling):
    assert AuthenticationForm().fields["username"].clean(spelling) == "ada"
    assert login_key(spelling) == login_key("ada") == login_key("ADA") != login_key("bob")


def test_the_key_for_logins_normalises_only_the_start_of_a_long_name(login_key):
    """Normalising sorts combining marks, in quadratic time. Here it would move the last one to the front."""
    name = "x" + "\u0301" * 1000
    assert login_key(name + "\u0316") == login_key(name)


@pytest.mark.usefixtures("clock")
def test_an_ipv6_visitor_is_reset_by_client_address_but_not_by_remote_addr(rf):
    logins = Limit("logins", "1/m")
    view = limit(logins)(lambda request: HttpResponse())
    request = rf.post("/", REMOTE_ADDR="2001:db8::1")
    assert view(request).status_code == 200
    logins.reset(request.META["REMOTE_ADDR"])
    assert view(request).status_code == 429
    logins.reset(client_address(request))
    assert view(request).status_code == 200
