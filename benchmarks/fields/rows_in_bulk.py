"""What does it cost to create, iterate, show, serialize, dump and delete many rows, beside columns?"""

import io
from collections.abc import Callable
from functools import partial
from statistics import median
from typing import Any, Final

from benchmarks import harness

SIZES: Final = (150, 1500)
BACKENDS: Final = ("redis", "postgres")
FIELDS: Final = ("views", "likes", "shares")
TAGS: Final = "{% load dref %}{% for row in rows %}{% dref row.views %} {% dref row.likes %}\n{% endfor %}"
PLAIN: Final = "{% for row in rows %}<span>{{ row.views }}</span> <span>{{ row.likes }}</span>\n{% endfor %}"
ROUNDS: Final = 5


def new_model(using: str | None) -> Any:
    """Returns a model with a table. Its three values are ref fields on the backend `using`, or else columns."""
    from django.db import connection, models

    from dref_django.fields import DRefCounterField

    attributes: dict[str, Any] = {
        "__module__": __name__,
        "Meta": type("Meta", (), {"app_label": "auth"}),  # `dumpdata` needs an installed app
        "title": models.CharField(max_length=200),
    }
    for name in FIELDS:
        attributes[name] = models.BigIntegerField(default=0) if using is None else DRefCounterField(using=using)
    model = type(f"With{(using or 'columns').title()}", (models.Model,), attributes)
    with connection.schema_editor() as editor:
        editor.create_model(model)
    return model


def create(model: Any, size: int) -> None:
    rows = [model(title=f"Article {number}", **dict.fromkeys(FIELDS, number + 1)) for number in range(size)]
    model.objects.bulk_create(rows)


def delete(model: Any) -> None:
    model.objects.all().delete()


def readers(model: Any, *, has_refs: bool) -> dict[str, Callable[[], object]]:
    """Returns the ways to read all rows of the model."""
    from django.core.management import call_command
    from django.template import Context, Engine
    from rest_framework.serializers import ModelSerializer

    page = Engine(libraries={"dref": "dref_django.templatetags.dref"}).from_string(TAGS if has_refs else PLAIN)
    meta = type("Meta", (), {"model": model, "fields": ["id", "title", *FIELDS]})
    serializer = type("Serializer", (ModelSerializer,), {"Meta": meta})

    def iterate() -> int:
        if has_refs:
            return sum(row.views.loaded for row in model.objects.iterator())
        return sum(row.views for row in model.objects.iterator())

    return {
        "iterator(), one field": iterate,
        "two tags per row": lambda: page.render(Context({"rows": model.objects.all()})),
        "a serializer's list": lambda: serializer(model.objects.all(), many=True).data,
        "dumpdata": lambda: call_command("dumpdata", model._meta.label, stdout=io.StringIO()),
    }


def turn(model: Any, size: int, servers: harness.Servers, *, has_refs: bool) -> dict[str, harness.Cost]:
    """Creates the rows, reads them in each way, and deletes them. Returns the cost of each step per row."""

    def counted(work: Callable[[], object]) -> int:
        work()
        return size

    steps: dict[str, Callable[[], object]] = {
        "bulk_create()": partial(create, model, size),
        **readers(model, has_refs=has_refs),
        "a queryset's delete()": partial(delete, model),
    }
    return {name: harness.cost(partial(counted, work), servers) for name, work in steps.items()}


def main() -> None:
    servers = harness.set_up()
    models = {using: new_model(using) for using in (None, *BACKENDS)}
    for size in SIZES:
        contenders = {
            using or "columns": partial(turn, model, size, servers, has_refs=using is not None)
            for using, model in models.items()
        }
        harness.in_turns(contenders, 1)  # opens connections and fills caches
        turns = harness.in_turns(contenders, ROUNDS)
        rows = []
        for step in turns["columns"][0]:
            costs = {name: median(each[step].processor for each in own) for name, own in turns.items()}
            cells = [f"{costs[using] * 1e6:,.0f} ({costs['columns'] / costs[using]:.3f})" for using in BACKENDS]
            rows.append((step, f"{costs['columns'] * 1e6:,.1f}", *cells))
        harness.table((f"{size:,} rows: µs of processor per row, with servers (ratio)", "columns", *BACKENDS), rows)
