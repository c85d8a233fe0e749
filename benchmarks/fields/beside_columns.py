"""What does a value on a row cost beside a column: F(), a page of 100 rows, a hot counter, a mirrored column?"""

import time
from typing import Any, Final, cast

from benchmarks import harness
from benchmarks.refs.increments import WRITERS

ROWS: Final = 100
MIRRORED: Final = 10_000
PAGE: Final = "{%% for row in rows %%}{{ row.title }} %s\n{%% endfor %%}"


def main() -> None:
    servers = harness.set_up()
    from django.db import connection, models
    from django.template import Context, Engine

    from dref_django.fields import DRefCounterField, DRefField, DRefManager
    from dref_django.fields.mirror.columns import Columns
    from dref_django.fields.mirror.comparison import MirrorSource
    from dref_django.fields.mirror.flusher import Flusher

    class Article(models.Model):
        title = models.CharField(max_length=200)
        clicks = models.BigIntegerField(default=0)
        votes = models.BigIntegerField(default=0)
        copies = models.BigIntegerField(default=0)
        views = DRefCounterField(using="redis")
        likes = DRefCounterField(using="redis")
        shares = DRefCounterField(using="redis")
        score = DRefCounterField(using="redis", mirror=True)

        objects = DRefManager()

        class Meta:
            app_label = "bench"

        def __str__(self) -> str:
            return self.title

    with connection.schema_editor() as editor:
        editor.create_model(Article)
    rows: Any = Article._default_manager
    rows.bulk_create([Article(title=f"Article {number}", clicks=number) for number in range(ROWS)])
    article = rows.first()

    def by_f() -> None:
        rows.filter(pk=article.pk).update(clicks=models.F("clicks") + 1)

    harness.rates("Increment", {"F() on PostgreSQL": by_f, "article.views.increment(), redis": article.views.increment})
    harness.compare(
        f"{WRITERS} threads on one counter",
        {
            "F() on one row": lambda: harness.together([by_f] * WRITERS),
            "article.views.increment(), redis": lambda: harness.together([article.views.increment] * WRITERS),
        },
        rounds=9,
    )

    for row in rows.all():
        for ref in (row.views, row.likes, row.shares):
            ref.set(row.clicks)
    engine = Engine()
    plain = engine.from_string(PAGE % "{{ row.clicks }}")
    live = engine.from_string(PAGE % "{{ row.views }}")
    harness.call_costs(
        f"A page of {ROWS} rows",
        servers,
        {
            "plain queryset with a column": lambda: plain.render(Context({"rows": rows.all()})),
            "plain queryset with a ref field, redis": lambda: live.render(Context({"rows": rows.all()})),
        },
        count=5,
    )
    plain = engine.from_string(PAGE % "{{ row.clicks }} {{ row.votes }} {{ row.copies }}")
    live = engine.from_string(PAGE % "{{ row.views }} {{ row.likes }} {{ row.shares }}")
    harness.call_costs(
        f"A page of {ROWS} rows with three values",
        servers,
        {
            "plain queryset with columns": lambda: plain.render(Context({"rows": rows.all()})),
            "plain queryset with ref fields, redis": lambda: live.render(Context({"rows": rows.all()})),
            "with_refs, redis": lambda: live.render(Context({"rows": rows.with_refs("views", "likes", "shares")})),
        },
        count=5,
    )

    rows.bulk_create([Article(title="m", score=number) for number in range(MIRRORED)], batch_size=1000)
    flusher = Flusher("redis")
    score = cast("DRefField[int]", Article._meta.get_field("score"))
    source = MirrorSource(cast("Columns", score.columns), ["default"])
    started = time.perf_counter()
    flusher.compare([source])
    took = time.perf_counter() - started
    harness.table(
        ("Mirror", "rows", "s"), [("all versions compared, changed rows flushed", str(MIRRORED), f"{took:.2f}")]
    )
