"""How many view runs does `track(by=...)` save, and what does it cost a write?

100 pages show the bids of 100 lots, and each polls after every fourth write. A page that is told of a change runs its
view. The rows are in PostgreSQL, and the counters in Redis.
"""

import html
import json
import random
import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final
from unittest import mock

from benchmarks import harness

LOTS: Final = 100
WRITES: Final = 100
WRITES_PER_POLL: Final = 4
BLOCK: Final = "{% load dref %}{% dref_block bids %}{% enddref_block %}"

urlpatterns: list[Any] = []


def main() -> None:
    servers = harness.set_up()
    from django.test import override_settings
    from django.urls import include, path

    from dref_django import track

    models = {"track()": _model("PlainBid"), "track(by=...)": _model("NarrowBid")}
    track(models["track()"], using="redis")
    track(models["track(by=...)"], using="redis", by=["lot"])
    urlpatterns.append(path("dref/", include("dref_django.urls")))
    templates = [{"BACKEND": "django.template.backends.django.DjangoTemplates"}]
    with override_settings(ROOT_URLCONF=__name__, TEMPLATES=templates, ALLOWED_HOSTS=["*"], STATIC_URL="/static/"):
        rows = [(name, *_view_runs_and_requests(model)) for name, model in models.items()]
    harness.table((f"{WRITES} writes, {LOTS} pages", "view runs", "backend requests per write"), rows)
    for title, write in {"create()": _create, "get() and save()": _save, "update() of a lot": _update}.items():
        harness.call_costs(title, servers, {name: partial(write, model, 0) for name, model in models.items()}, count=30)


def _model(name: str) -> Any:
    from django.db import connection, models

    meta = type("Meta", (), {"app_label": "benchmarks"})
    fields: dict[str, Any] = {"lot": models.IntegerField(db_index=True), "amount": models.IntegerField(default=0)}
    model: Any = type(name, (models.Model,), {"__module__": __name__, "Meta": meta, **fields})
    with connection.schema_editor() as editor:
        editor.create_model(model)
    model.objects.bulk_create(model(lot=lot) for lot in list(range(LOTS)) * 3)
    return model


def _create(model: Any, lot: int) -> None:
    model.objects.create(lot=lot, amount=1)


def _save(model: Any, lot: int) -> None:
    model.objects.filter(lot=lot).first().save()


def _update(model: Any, lot: int) -> None:
    model.objects.filter(lot=lot, amount=0).update(amount=0)


def _delete(model: Any, lot: int) -> None:
    model.objects.filter(lot=lot).last().delete()


def _update_by_key(model: Any, lot: int) -> None:
    """It names no lot, so it refreshes every page."""
    model.objects.filter(pk=lot + 1).update(amount=2)


def _view_runs_and_requests(model: Any) -> tuple[str, str]:
    from dref_django import backends

    writes: list[Callable[[Any, int], None]] = [_create] * 45 + [_save] * 35 + [_update] * 12 + [_delete] * 7
    writes.append(_update_by_key)
    dice = random.Random(1)
    dice.shuffle(writes)
    pages = _Pages(model)
    pages.told()
    backend = backends.get_backend("redis")
    runs = requests = 0
    for number, write in enumerate(writes, 1):
        with mock.patch.object(backend, "execute", wraps=backend.execute) as execute:
            write(model, dice.randrange(LOTS))
        requests += execute.call_count
        if number % WRITES_PER_POLL == 0:
            runs += pages.told()
    return f"{runs:,}", f"{requests / len(writes):.2f}"


class _Pages:
    """The page of each lot. One request to the real poll URL asks for all of them."""

    def __init__(self, model: Any) -> None:
        from django.template import engines
        from django.test import Client, RequestFactory

        self._client = Client()
        self._names: list[set[str]] = []
        self._question: dict[str, dict[str, str]] = {"rights": {}, "tickets": {}}
        self._epochs: dict[str, str] = {}
        template = engines["django"].from_string(BLOCK)
        for lot in range(LOTS):
            page = template.render({"bids": model.objects.filter(lot=lot)}, RequestFactory().get("/"))
            state = json.loads(html.unescape(re.findall(r'data-dref-block="(.+?)"', page)[0]))
            refs = {_key_of(ref): ref for ref in state["refs"]}
            self._names.append(set(refs))
            self._question["rights"] |= {key: ref["data-right"] for key, ref in refs.items()}
            self._question["tickets"] |= {key: ref["data-ticket"] for key, ref in refs.items()}

    def told(self) -> int:
        """Polls, and returns how many pages must refresh."""
        question = {**self._question, "seen": "".join(self._epochs.values())}
        answer = self._client.post("/dref/poll/", question, "application/json", headers={"DRef-Refresh": "poll"})
        epochs = {message["name"]: message["epoch"] for message in answer.json()["messages"]}
        self._epochs |= epochs
        return sum(not names.isdisjoint(epochs) for names in self._names)


def _key_of(ref: dict[str, str]) -> str:
    from dref_django.live.protocol.wire import ALIAS_SEPARATOR

    return ref["name"] + ALIAS_SEPARATOR + ref["data-using"]


if __name__ == "__main__":
    main()
