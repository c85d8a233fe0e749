"""What does it cost to create, iterate, show, serialize, dump and delete many rows, beside columns?

Each backend is the default one of a process of its own, because a tag on another alias also signs a ticket.
"""

import gc
import io
import json
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from statistics import median
from typing import Any, Final

from benchmarks import harness

ROWS: Final = 1500
BACKENDS: Final = ("redis", "postgres")
FIELDS: Final = ("views", "likes", "shares")
TAGS: Final = "{% load dref %}{% for row in rows %}{% dref row.views %} {% dref row.likes %}\n{% endfor %}"
PLAIN: Final = "{% for row in rows %}<span>{{ row.views }}</span> <span>{{ row.likes }}</span>\n{% endfor %}"
ROUNDS: Final = 5


def new_model(name: str, **fields: object) -> Any:
    """Returns a model with a table."""
    from django.db import connection, models

    meta = type("Meta", (), {"app_label": "auth"})  # `dumpdata` needs an installed app
    model = type(name, (models.Model,), {"__module__": __name__, "Meta": meta, **fields})
    with connection.schema_editor() as editor:
        editor.create_model(model)
    return model


class Articles:
    """A table of articles that belong to a blog. Their three values are ref fields, or else columns."""

    def __init__(self, *, has_refs: bool) -> None:
        from django.db import models

        from dref_django.fields import DRefCounterField

        kind = "Refs" if has_refs else "Columns"
        counter: Any = DRefCounterField if has_refs else models.BigIntegerField
        self._has_refs = has_refs
        self._blogs = new_model(f"BlogWith{kind}")
        self._model = new_model(
            f"ArticleWith{kind}",
            title=models.CharField(max_length=200),
            blog=models.ForeignKey(self._blogs, models.DB_CASCADE),
            **{name: counter(default=0) for name in FIELDS},
        )

    def turn(self, servers: harness.Servers) -> dict[str, float]:
        """Creates rows, reads them in each way, and deletes them. Returns the processor time of each step per row."""

        def seconds(work: Callable[[], object]) -> float:
            def counted() -> int:
                work()
                return ROWS

            gc.collect()  # or a full collection would land on an arbitrary step
            return harness.cost(counted, servers).processor

        rows = self._model.objects
        blog = self._blogs.objects.create()
        costs = {"bulk_create(), no value assigned": seconds(partial(self._create, blog, ()))}
        rows.all().delete()
        costs["bulk_create(), three values assigned"] = seconds(partial(self._create, blog, FIELDS))
        costs |= {name: seconds(read) for name, read in self._readers().items()}
        costs["a queryset's delete()"] = seconds(rows.all().delete)
        self._create(blog, FIELDS)
        costs["the parent's delete(), DB_CASCADE"] = seconds(blog.delete)
        return costs

    def _create(self, blog: Any, assigned: tuple[str, ...]) -> None:
        self._model.objects.bulk_create(
            self._model(title=f"Article {number}", blog_id=blog.pk, **dict.fromkeys(assigned, number + 1))
            for number in range(ROWS)
        )

    def _readers(self) -> dict[str, Callable[[], object]]:
        """Returns the ways to read all rows."""
        from django.core.management import call_command
        from django.template import Engine, RequestContext
        from django.test import RequestFactory
        from rest_framework.serializers import ModelSerializer

        rows = self._model.objects
        engine = Engine(libraries={"dref": "dref_django.templatetags.dref"})
        request = RequestFactory().get("/articles/")  # without one, tags issue no watch tokens
        meta = type("Meta", (), {"model": self._model, "fields": ["id", "title", *FIELDS]})
        serializer = type("Serializer", (ModelSerializer,), {"Meta": meta})

        def page(source: str) -> Callable[[], object]:
            return partial(engine.from_string(source).render, RequestContext(request, {"rows": rows.all()}))

        def iterate() -> int:
            if self._has_refs:
                return sum(row.views.loaded for row in rows.iterator())
            return sum(row.views for row in rows.iterator())

        return {
            "iterator(), one field": iterate,
            "two variables per row": page(PLAIN),
            "two live tags per row": page(TAGS if self._has_refs else PLAIN),
            "a serializer's list": lambda: serializer(rows.all(), many=True).data,
            "dumpdata": lambda: call_command("dumpdata", self._model._meta.label, stdout=io.StringIO()),
        }


def measure(backend: str) -> dict[str, list[float]]:
    """Returns the median cost of each step: with columns, and with ref fields on `backend`."""
    servers = harness.set_up(default=backend)
    contenders = {
        "columns": partial(Articles(has_refs=False).turn, servers),
        "ref fields": partial(Articles(has_refs=True).turn, servers),
    }
    harness.in_turns(contenders, 1)  # opens connections and fills caches
    turns = harness.in_turns(contenders, ROUNDS)
    return {step: [median(each[step] for each in own) for own in turns.values()] for step in turns["columns"][0]}


def main() -> None:
    cells: dict[str, list[str]] = {}
    for backend in BACKENDS:
        printed = subprocess.check_output([sys.executable, "-m", __name__, backend], cwd=harness.ROOT)
        for step, (columns, refs) in json.loads(printed).items():
            cells.setdefault(step, []).append(f"{refs * 1e6:,.0f} beside {columns * 1e6:,.1f} ({columns / refs:.3f})")
    head = f"{ROWS:,} rows: µs of processor per row, with servers, beside columns (ratio)"
    harness.table((head, *BACKENDS), [(step, *own) for step, own in cells.items()])


if __name__ == "__main__":
    print(json.dumps(measure(sys.argv[1])))
