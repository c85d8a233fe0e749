"""The tags that load other libraries, and a table of rows for them to work on."""

from pathlib import Path

import pytest
from django.http import HttpResponse
from django.template import engines
from django.test import override_settings
from django.urls import re_path
from django.views.decorators.csrf import csrf_exempt

from dref_django.live.policy import AsRendered
from tests.browser.blocks.visits import change, rest
from tests.support.live_site import serve

HTMX = '<script src="/npm/htmx.org/dist/htmx.js"></script>'
HTMX_4 = '<script src="/npm/htmx4/dist/htmx.js"></script>'
BOTH_HTMX = pytest.mark.parametrize("htmx", [HTMX, HTMX_4], ids=["htmx 2", "htmx 4"])
ALPINE = '<script defer src="/npm/alpinejs/dist/cdn.js"></script>'
BOOTSTRAP = (
    '<link rel="stylesheet" href="/npm/bootstrap/dist/css/bootstrap.css">'
    '<script src="/npm/bootstrap/dist/js/bootstrap.bundle.js"></script>'
)
ROWS = "[...document.querySelectorAll('tbody th')].map((each) => each.textContent).join('')"


def rows(cells, ids=True):
    row = "<tr" + (' id="t{{ n }}"' if ids else "") + ' data-n="{{ n }}"><th>{{ n }}</th>' + cells + "</tr>"
    return "{% dref_block changed %}{% for n in rows %}\n" + row + "{% endfor %}{% enddref_block %}"


def table(cells="", ids=True):
    return f"<table><tbody>{rows(cells, ids)}</tbody></table>"


@pytest.fixture(autouse=True)
def desk(site):
    """The site with the tickets 3, 2 and 1. `parts` are templates by path; `posts` notes the paths of POSTs."""

    @csrf_exempt
    def part(request, path):
        if request.method == "POST":
            site.posts.append(path)
        source = "{% load dref %}" + site.parts.get(path, "")
        return HttpResponse(engines["django"].from_string(source).render(site.context, request))

    site.parts, site.posts, site.policy = {}, [], ""
    site.context["rows"] = "321"
    packages = {"document_root": Path(__file__).parents[1] / "node_modules"}
    site.urlpatterns[:0] = [re_path("^npm/(?P<path>.*)", serve, packages), re_path("^part/(?P<path>.*)", part)]
    with override_settings(DREF_POLICY=AsRendered):
        yield site


def show(desk, page, numbers, shown=None, **context):
    change(desk, rows=numbers, **context)
    rest(desk.context["changed"], page)
    page.wait_for(f"{ROWS} === '{shown or numbers}'")


def is_visible(selector):
    return f"document.querySelector('{selector}').checkVisibility()"


JQUERY = '<script src="/npm/jquery/dist/jquery.js"></script>'
SELECT2 = JQUERY + '<link rel="stylesheet" href="/npm/select2/dist/css/select2.css">'
SELECT2 += '<script src="/npm/select2/dist/js/select2.js"></script>'
