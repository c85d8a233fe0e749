"""A counter that never rests can be set and reset: the first Save reports the conflict, and the second one wins."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from dref_django import Counter, DRef
from dref_django.refs import catalog, history
from tests.admin.conftest import change_url
from tests.admin.forms import Form
from tests.admin.page_text import said

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("any_backend")]


class AnyForm(Form):
    """Also reads the form that confirms a reset."""

    def handle_starttag(self, tag, attrs):
        super().handle_starttag(tag, [*attrs, ("novalidate", "")])


def open_form(client, name, way):
    """Returns the URL of a form that makes the value 0, and a function that fills it in on a page."""
    url = change_url(name)
    return {
        "input": (url, lambda page: Form(page).edited({"Value": "0"})),
        "checkbox": (url, lambda page: Form(page).data | {f"reset:{name}": "on"}),
        "json": (f"{url}?json=1", lambda page: Form(page).edited({"The value as JSON": "0"})),
        "reset": (client.get(url).context["removal"], lambda page: AnyForm(page).data),
    }[way]


@pytest.mark.parametrize("way", ["input", "checkbox", "json", "reset"])
def test_second_save_wins(superuser, way):
    visits = Counter("busy.visits")
    visits.set(103)
    url, fill_in = open_form(superuser, visits.name, way)
    page = superuser.get(url)
    visits.increment()
    page = superuser.post(url, fill_in(page))
    assert (page.status_code, visits.get()) == (409, 104)
    visits.increment()
    (message,) = said(superuser.post(url, fill_in(page), follow=True))
    assert "Somebody else" not in message
    assert visits.get() == 0
    assert catalog.records(visits.name)[0].old == 105


@pytest.mark.parametrize("way", ["input", "checkbox", "json"])
def test_other_number_reports_each_change(superuser, way):
    price = DRef("busy.price", 0)
    price.set(10)
    url, fill_in = open_form(superuser, price.name, way)
    page = superuser.get(url)
    for theirs in (11, 12):
        price.set(theirs)
        page = superuser.post(url, fill_in(page))
        assert (page.status_code, price.get()) == (409, theirs)


def test_second_save_outlasts_increments_during_its_write(superuser, monkeypatch):
    visits = Counter("busy.visits")
    visits.set(103)
    url, fill_in = open_form(superuser, visits.name, "input")
    page = superuser.get(url)
    visits.increment()
    page = superuser.post(url, fill_in(page))
    append = history._with

    def append_after_a_visit(*args):
        if visitor.submit(visits.get).result() < 110:
            visitor.submit(visits.increment).result()
        return append(*args)

    monkeypatch.setattr(history, "_with", append_after_a_visit)
    with ThreadPoolExecutor(1) as visitor:
        superuser.post(url, fill_in(page))
    assert (visits.get(), catalog.records(visits.name)[0].old) == (0, 110)
