"""What does it cost to query and render a table with three live columns, beside a plain table?"""

import statistics
import time
from collections.abc import Callable
from typing import Any, Final

from benchmarks import harness

ROWS: Final = (20, 200, 500)
ROUNDS: Final = 11
COLUMNS: Final = {"integers": ("stock", "sold", "returned"), "strings": ("title", "status", "shelf")}


def main() -> None:
    harness.set_up()
    from django.conf import settings
    from django.db import connection, models

    from dref_django import track

    settings.DREF_POLICY = "dref_django.live.policy.AsRendered"

    class Product(models.Model):
        stock = models.IntegerField()
        sold = models.IntegerField(default=12)
        returned = models.IntegerField(default=3)
        title = models.CharField(max_length=50)
        status = models.CharField(max_length=50, default="available")
        shelf = models.CharField(max_length=50, default="A 17")

        class Meta:
            app_label = "dref_django"

        def __str__(self) -> str:
            return self.title

    with connection.schema_editor() as editor:
        editor.create_model(Product)
    products = Product._default_manager
    products.bulk_create([Product(stock=number, title=f"Product {number}") for number in range(max(ROWS))])
    track(Product, live=[name for names in COLUMNS.values() for name in names])

    rows = []
    for kind, names in COLUMNS.items():
        for count in ROWS:
            plain = page(products.all()[:count], [f"{{{{ row.{name} }}}}" for name in names])
            live = page(products.all()[:count], [f"{{% dref row.{name} %}}" for name in names])
            sizes = [len(render().encode()) / 1000 for render in (plain, live)]
            turns = [(milliseconds(plain), milliseconds(live)) for _ in range(ROUNDS)]
            times = [f"{statistics.median(own):.1f}" for own in zip(*turns, strict=True)]
            ratio = statistics.median(theirs / ours for theirs, ours in turns)
            rows.append((kind, str(count), *times, f"{ratio:.2f}", *(f"{size:.1f}" for size in sizes)))
    head = ("columns", "rows", "plain, ms of processor", "live, ms", "ratio", "plain, KB", "live, KB")
    harness.table(head, rows)


def page(queryset: Any, cells: list[str]) -> Callable[[], str]:
    from django.template import Engine, RequestContext
    from django.test import RequestFactory

    engine = Engine(libraries={"dref": "dref_django.templatetags.dref"})
    row = "".join(f"<td>{cell}</td>" for cell in cells)
    template = engine.from_string("{% load dref %}{% for row in rows %}<tr>" + row + "</tr>{% endfor %}")
    return lambda: template.render(RequestContext(RequestFactory().get("/products/"), {"rows": queryset.all()}))


def milliseconds(render: Callable[[], str]) -> float:
    began = time.thread_time()
    render()
    return (time.thread_time() - began) * 1000
