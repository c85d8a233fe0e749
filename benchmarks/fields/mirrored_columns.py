"""How do the flusher's time and memory grow with the table?

Refs on Redis, rows on PostgreSQL. Each contender is a new process, and finds every column out of date.
`python -m benchmarks.fields.mirrored_columns 100000` measures other sizes.
"""

import json
import resource
import sys
import threading
import time
from functools import partial
from pathlib import Path
from typing import Any, Final

from benchmarks import harness

SIZES: Final = (100_000, 1_000_000)
PAGE: Final = 1000
PEER, FIRST, AGAIN = "hand-written: MGET and UPDATE", "flusher, all rows differ", "flusher, no row differs"


def article_model() -> Any:
    from django.db import models

    from dref_django.fields import DRefCounterField

    meta = type("Meta", (), {"app_label": "auth", "db_table": "article"})  # the flusher looks at installed apps only
    score = DRefCounterField(using="redis", mirror=True)
    return type("Article", (models.Model,), {"__module__": __name__, "Meta": meta, "score": score})


def main(sizes: tuple[int, ...] = SIZES) -> None:
    servers = harness.set_up()
    from django.db import connection

    model, rows, filled = article_model(), [], 0
    with connection.schema_editor() as editor:
        editor.create_model(model)
    for size in sorted(sizes):
        fill_redis(servers, model, range(filled + 1, size + 1))
        filled = size
        for contender in (PEER, FIRST, AGAIN):
            if contender != AGAIN:
                fill_table(size)
            child = harness.start(
                "benchmarks.fields.mirrored_columns", "--child", contender, servers.redis, servers.postgres
            )
            figures = json.loads(child.communicate()[0])
            with connection.cursor() as cursor:
                cursor.execute("SELECT count(*) FROM article WHERE score_mirror = id")
                if cursor.fetchone() != (size,):
                    raise RuntimeError(f"{contender}: not all columns are right")
            rows.append((contender, f"{size:,}", *(f"{figure:.1f}" for figure in figures)))
    harness.table(("Mirror", "refs", "wall s", "processor s", "peak MB"), rows)


def fill_redis(servers: harness.Servers, model: Any, keys: range) -> None:
    import redis

    from dref_django import backends
    from dref_django.core.commands import Write

    with redis.Redis.from_url(servers.redis) as client:
        for start in range(0, len(keys), PAGE):
            page = keys[start : start + PAGE]
            writes = [Write(model.score.field.pattern.name(pk, "default"), pk) for pk in page]
            backends.get_backend("redis").execute(writes, timeout=60)
            client.mset({f"score:{pk}": pk for pk in page})


def fill_table(size: int) -> None:
    from django.db import connection

    with connection.cursor() as cursor:
        cursor.execute("TRUNCATE article")
        cursor.execute(
            "INSERT INTO article (id, score_mirror, score_version) SELECT generate_series(1, %s), 0, 0", [size]
        )
        cursor.execute("ANALYZE article")


def by_hand(model: Any, url: str) -> None:
    """What a project would write: no versions, and it waits for locked rows."""
    import redis
    from django.db import connection

    update = "UPDATE article SET score_mirror = v FROM unnest(%s::bigint[], %s::bigint[]) AS u (k, v) WHERE id = k"
    client: Any = redis.Redis.from_url(url)
    after = 0
    while keys := list(model.objects.filter(pk__gt=after).order_by("pk").values_list("pk", flat=True)[:PAGE]):
        with connection.cursor() as cursor:
            cursor.execute(update, [keys, [int(value) for value in client.mget([f"score:{pk}" for pk in keys])]])
        after = keys[-1]


def by_flusher() -> None:
    """From its start until it has compared all rows and follows changes."""
    from dref_django.fields.mirror.flusher import Flusher

    flusher = Flusher("redis")
    thread = threading.Thread(target=flusher.run)
    thread.start()
    while not flusher.leads:
        time.sleep(0.05)
    flusher.stop()
    thread.join()


def peak_memory() -> int:
    """Bytes. On Linux, `ru_maxrss` would include the peak of the parent process."""
    if (status := Path("/proc/self/status")).exists():
        return int(status.read_text().partition("VmHWM:")[2].split()[0]) * 1024
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


def measure(contender: str, servers: harness.Servers) -> None:
    harness.configure(servers)
    model = article_model()
    work = partial(by_hand, model, servers.redis) if contender == PEER else by_flusher
    wall, busy = time.perf_counter(), time.process_time()
    work()
    print(json.dumps([time.perf_counter() - wall, time.process_time() - busy, peak_memory() / 1e6]))


if __name__ == "__main__":
    if sys.argv[1:2] == ["--child"]:
        measure(sys.argv[2], harness.Servers(sys.argv[3], sys.argv[4]))
    else:
        main(tuple(map(int, sys.argv[1:])) or SIZES)
