"""The pages of `last_release`. Each is a whole request, for a row that is new to the process."""

import io
import logging
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from django.core.handlers.wsgi import WSGIHandler
from django.db import connection, models
from django.http import HttpRequest, HttpResponse
from django.template import Context, Engine
from django.urls import path

from dref_django import Flag
from dref_django.fields import DRefCounterField

FIRST: Final = Engine().from_string("{{ row.views }}")
ALL: Final = Engine().from_string("{{ row.views }} {{ row.likes }} {{ row.stock }}")
FLAGS: Final = (Flag("sale"), Flag("banner"))
ONE: Final = ("views",)
THREE: Final = ("views", "likes", "stock")

urlpatterns: list[Any] = []


def count_visit(row: Any) -> str:
    row.views.increment()
    return f"{row.title} {[flag.peek() for flag in FLAGS]}"


def show_first(row: Any) -> str:
    return FIRST.render(Context({"row": row}))


def show_all(row: Any) -> str:
    return ALL.render(Context({"row": row}))


def pages(times: int) -> dict[str, Callable[[], object]]:
    """Returns a function for each page, which can request it `times` times."""
    logging.disable(logging.WARNING)  # the new rows clear the values of the previous run
    for flag in FLAGS:
        flag.set(True)
        flag.peek()  # starts the listener
    return {
        "page that counts its visit": page("Counted", ONE, count_visit, b"News [True, True]", times),
        "page with the only counter": page("Single", ONE, show_first, b"7", times),
        "page with 1 of 3 counters": page("Partly", THREE, show_first, b"7", times),
        "page with 3 of 3 counters": page("Whole", THREE, show_all, b"7 7 7", times),
    }


def page(
    name: str, counters: tuple[str, ...], render: Callable[[Any], str], expected: bytes, rows: int
) -> Callable[[], object]:
    """Creates a model with its rows and its view. Returns a function that requests the page of the next row."""
    model = new_model(name, counters)
    made = model.objects.bulk_create(model(title="News", **dict.fromkeys(counters, 7)) for _ in range(rows))

    def view(request: HttpRequest, pk: int) -> HttpResponse:
        return HttpResponse(render(model.objects.get(pk=pk)))

    urlpatterns.append(path(f"{name}/<int:pk>", view))
    urls = iter([f"/{name}/{row.pk}" for row in made])
    return partial(get, WSGIHandler(), urls, expected)


def new_model(name: str, counters: tuple[str, ...]) -> Any:
    fields: dict[str, object] = {counter: DRefCounterField() for counter in counters}
    fields["title"] = models.CharField(max_length=200)
    meta = type("Meta", (), {"app_label": "bench"})
    model: Any = type(name, (models.Model,), {"__module__": __name__, "Meta": meta, **fields})
    with connection.schema_editor() as editor:
        editor.execute(f"DROP TABLE IF EXISTS {model._meta.db_table}")
        editor.create_model(model)
    return model


def get(handler: Any, urls: Iterator[str], expected: bytes) -> None:
    environ = {"REQUEST_METHOD": "GET", "PATH_INFO": next(urls), "HTTP_HOST": "shop", "wsgi.input": io.BytesIO()}
    response = handler(environ, lambda *_: None)
    response.close()
    assert response.content == expected, response.content
