"""What does it cost to track a model, and what does a commit cost a server with many open pages?

The rows are in PostgreSQL. The peer of `track()` is what projects write by hand: a receiver of `post_save` that
increments a counter at the commit. The second table is that of `shared_blocks`.
"""

from typing import Any

from benchmarks import harness
from benchmarks.live import shared_blocks


def main() -> None:
    servers = harness.set_up()
    from django.db.models.signals import post_save

    from dref_django import Counter, track

    plain, tracked, by_hand = (_model(name) for name in ("Plain", "Tracked", "ByHand"))
    track(tracked, using="redis")
    counter = Counter("by-hand", using="redis")
    post_save.connect(lambda **_: counter.on_commit().increment(), sender=by_hand, weak=False)
    models = {"not tracked": plain, "track(), Redis": tracked, "post_save and on_commit(), Redis": by_hand}
    creators = {name: model.objects.create for name, model in models.items()}
    harness.call_costs("one create() per commit", servers, creators, count=100)
    shared_blocks.main()


def _model(name: str) -> Any:
    from django.db import connection, models

    meta = type("Meta", (), {"app_label": "benchmarks"})
    model = type(name, (models.Model,), {"__module__": __name__, "Meta": meta})
    with connection.schema_editor() as editor:
        editor.create_model(model)
    return model
