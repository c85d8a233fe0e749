"""What does it cost to track a model, and how many requests do its changes cost a page?

The rows are in PostgreSQL. The peer of `track()` is what projects write by hand: a receiver of `post_save` that
increments a counter at the commit. The page is open in a headless Chromium, and its block counts the rows.

The last table is that of `shared_blocks`: what a commit costs with many open pages.

Needs chromium, as `make browser` does.
"""

import time
import warnings
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from benchmarks import harness
from benchmarks.live import shared_blocks

ROWS: Final = 1000
SETTLE: Final = 2.5
"""Seconds in which a further request would come."""
BLOCK: Final = "{% dref_block changed %}<p>{{ count }}</p>{% enddref_block %}"


def main() -> None:
    harness.set_up("django.contrib.sessions", "django.contrib.staticfiles")
    from django.db import transaction
    from django.db.models.signals import post_save

    from dref_django import Counter, track

    plain, tracked, by_hand = (_model(name) for name in ("Plain", "Tracked", "ByHand"))
    changed, counter = track(tracked, using="redis"), Counter("by-hand", using="redis")
    post_save.connect(lambda **_: counter.on_commit().increment(), sender=by_hand, weak=False)
    models = {"not tracked": plain, "track(), Redis": tracked, "post_save and on_commit(), Redis": by_hand}

    def rows_per_second(model: Any) -> float:
        started = time.perf_counter()
        transaction.atomic(partial(_create, model))()
        return ROWS / (time.perf_counter() - started)

    harness.rates("one create() per commit", {name: model.objects.create for name, model in models.items()})
    in_one: dict[str, Callable[[], float]] = {name: partial(rows_per_second, model) for name, model in models.items()}
    harness.compare(f"{ROWS:,} create() in one transaction", in_one, rounds=3, unit="rows per second")
    ways: dict[str, Callable[[], object]] = {
        "create() in one transaction": transaction.atomic(partial(_create, tracked)),
        "bulk_create()": lambda: tracked.objects.bulk_create([tracked() for _ in range(ROWS)]),
        "create(), each its own commit": partial(_create, tracked),
    }
    _count_requests(tracked, changed, ways)
    shared_blocks.main()


def _model(name: str) -> Any:
    from django.db import connection, models

    meta = type("Meta", (), {"app_label": "benchmarks"})
    model = type(name, (models.Model,), {"__module__": __name__, "Meta": meta})
    with connection.schema_editor() as editor:
        editor.create_model(model)
    return model


def _create(model: Any) -> None:
    for _ in range(ROWS):
        model.objects.create()


def _count_requests(model: Any, changed: Any, ways: dict[str, Callable[[], object]]) -> None:
    from tests.browser.chrome import Chrome
    from tests.browser.site import serving

    warnings.simplefilter("ignore")  # of Django's static files under ASGI
    templates = [{"BACKEND": "django.template.backends.django.DjangoTemplates"}]
    settings = {"TEMPLATES": templates, "STATIC_URL": "/static/", "ALLOWED_HOSTS": ["127.0.0.1"]}
    rows = []
    with serving(**settings) as site, Chrome() as chrome, chrome.page() as page:
        site.body, site.context = BLOCK, {"changed": changed, "count": model.objects.count}
        page.open(site.address)
        page.wait_for("document.documentElement.dataset.drefStatus === 'connected'")
        time.sleep(SETTLE)
        for way, change in ways.items():
            site.refreshes.clear()
            started = time.perf_counter()
            change()
            committed = time.perf_counter()
            page.wait_for_text("p", str(model.objects.count()))
            shown = time.perf_counter()
            time.sleep(SETTLE)
            rows.append((way, str(len(site.refreshes)), f"{committed - started:.2f}", f"{shown - committed:.2f}"))
    harness.table((f"{ROWS:,} rows by", "requests of the page", "s of writing", "s until the page shows all"), rows)


if __name__ == "__main__":
    main()
