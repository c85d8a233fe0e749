"""The site of `distance`: the same calls with columns and the usual packages, and with refs on each backend."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, Final

import pglock
from django.db import models, transaction
from django.template import Context, Engine
from waffle import switch_is_active
from waffle.models import Switch

from dref_django import Flag, lock
from dref_django.fields import DRefCounterField

FLAGS: Final = ("sale", "banner")
FIELDS: Final = ("views", "likes", "stock")
PAGE: Final = Engine().from_string("{{ article.title }} {{ article.views }} {{ flags|join:' ' }}")
ROWS: Final = Engine().from_string("{% for row in rows %}{{ row.views }} {{ row.likes }} {{ row.stock }}{% endfor %}")


def article_model(name: str, counter: Callable[[], object]) -> Any:
    fields = {"title": models.CharField(max_length=200), **{field: counter() for field in FIELDS}}
    meta = type("Meta", (), {"app_label": "bench"})
    return type(name, (models.Model,), {"__module__": __name__, "Meta": meta, **fields})


class WithColumns:
    def __init__(self) -> None:
        self.model = article_model("Article", lambda: models.BigIntegerField(default=0))
        self._first = self.model.objects.filter(pk=1)

    def set_flags(self) -> None:
        for name in FLAGS:
            Switch.objects.create(name=name, active=True)

    def page(self) -> str:
        article = self._first.get()
        self.increment()
        return PAGE.render(Context({"article": article, "flags": [switch_is_active(name) for name in FLAGS]}))

    def increment(self) -> None:
        self._first.update(views=models.F("views") + 1)

    def update(self) -> None:
        with transaction.atomic():
            self._first.update(likes=self._first.select_for_update().get().likes + 1)

    def decrement(self) -> None:
        assert self._first.filter(stock__gt=0).update(stock=models.F("stock") - 1)

    def lock(self) -> AbstractContextManager[Any]:
        advisory: AbstractContextManager[Any] = pglock.advisory("distance")
        return advisory

    def prefetching(self) -> Any:
        return self.model.objects.all()


class WithRefs:
    def __init__(self, using: str) -> None:
        self.model = article_model(f"ArticleOn{using.title()}", lambda: DRefCounterField(using=using))
        self._using = using
        self._flags = [Flag(name, using=using) for name in FLAGS]

    def set_flags(self) -> None:
        for flag in self._flags:
            flag.set(True)

    def page(self) -> str:
        article = self.model.objects.get(pk=1)
        article.views.increment()
        return PAGE.render(Context({"article": article, "flags": [flag.peek() for flag in self._flags]}))

    def increment(self) -> None:
        self.model.views.at(1).increment()

    def update(self) -> None:
        self.model.likes.at(1).update(lambda likes: likes + 1)

    def decrement(self) -> None:
        self.model.stock.at(1).decrement(floor=0)

    def lock(self) -> AbstractContextManager[Any]:
        return lock("distance", using=self._using)

    def prefetching(self) -> Any:
        return self.model.objects.with_refs(*FIELDS)


Site = WithColumns | WithRefs
SITES: Final[dict[str, Site]] = {"redis": WithRefs("redis"), "postgres": WithRefs("postgres"), "peer": WithColumns()}


def show(*rows: object) -> str:
    return ROWS.render(Context({"rows": rows}))
