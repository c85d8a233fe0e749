"""Renders a template as a view does, for tests that have no view. Only such a page may leave out an unknown value."""

from contextlib import contextmanager

from django.template import Context
from django.test import RequestFactory

from dref_django.core.hooks import current_request


@contextmanager
def serving():
    request = RequestFactory().get("/")
    current_request.begin(request.environ)
    try:
        yield request
    finally:
        current_request.end()


def as_page(template, **context):
    with serving() as request:
        return template.render(Context({"request": request, **context}))
