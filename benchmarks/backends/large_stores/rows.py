"""Rows that have ref fields, and are fenced and tracked. They are in PostgreSQL, whatever the backend."""

import asyncio
from typing import Any, Final

from .kind import LONG, Calls, Kind

PAGE: Final = 10


def create_table() -> Any:
    from django.db import connection, models

    from dref_django import FencedModel
    from dref_django.fields import DRefCounterField, DRefField, DRefFlagField, DRefQuerySet
    from dref_django.locks.fenced_models import FencedQuerySet

    class Articles(DRefQuerySet[Any, Any], FencedQuerySet[Any, Any]):  # type: ignore[override]
        pass

    class Article(FencedModel):
        title = models.CharField(max_length=200)
        note = DRefField(default="")
        views = DRefCounterField(mirror=True)
        pinned = DRefFlagField()

        objects = Articles.as_manager()

        class Meta:
            app_label = "bench"

    with connection.schema_editor() as editor:
        editor.create_model(Article)
    return Article


class Rows(Kind):
    """rows with ref fields"""

    needs_database = True

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop)
        self.rows = create_table().objects
        self.kept.append(self.dref.track(self.rows.model))

    def add(self, some: range) -> None:
        self.rows.bulk_create([self.rows.model(title="other", views=number + 1) for number in some])

    def calls(self) -> Calls:
        from dref_django.fields import prefetch_refs
        from dref_django.fields.querysets import aprefetch_refs

        rows = self.rows
        page = [rows.create(title="own", views=1) for _ in range(PAGE)]
        row, own = page[0], rows.filter(pk__range=(page[0].pk, page[-1].pk))

        def assign() -> None:
            row.note = "assigned"
            row.save()

        return {
            **self.methods(row.views, get=(), increment=()),
            **self.methods(row.note, set=("new",)),
            **self.methods(row.pinned, toggle=()),
            **self.methods(row, save=(), refresh_from_db=()),
            "assign, save": assign,
            "create, delete": lambda: rows.create(title="new", views=1).delete(),
            "bulk_create": lambda: rows.bulk_create([rows.model(title="new", views=1)]),
            "with_refs": lambda: list(own.with_refs()),
            "prefetch_refs": lambda: prefetch_refs(own.all()),
            "aprefetch_refs": lambda: self.wait(aprefetch_refs(page)),
            "a field's ref by primary key": lambda: rows.model.views.at(row.pk).increment(),
            **self._of_transactions(row),
        }

    def _of_transactions(self, row: Any) -> Calls:
        from django.db import transaction

        dref, guarded = self.dref, self.rows.create(title="fenced")

        def fenced() -> None:
            with dref.lock("own", ttl=LONG) as held, dref.fence(held):
                self.rows.filter(pk=guarded.pk).update(title="fenced")

        def joined() -> None:
            with transaction.atomic(), dref.join_transaction():
                row.views.increment()

        calls: Calls = {"fence": fenced, "on_commit": transaction.atomic(lambda: row.views.on_commit().increment())}
        return calls | ({"join_transaction": joined} if self.backend.supports_join else {})
