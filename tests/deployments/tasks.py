"""The site's Celery tasks. They count what they have done in refs, so that no result store is needed."""

import os
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Any, Final

import django
from celery import Celery
from celery.exceptions import SoftTimeLimitExceeded

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "tests.deployments.settings")
django.setup()

from django.contrib.contenttypes.models import ContentType  # noqa: E402

from dref_django import Counter, lock  # noqa: E402
from tests.support.patience import PATIENCE  # noqa: E402
from tests.support.processes import wait_until  # noqa: E402

FOLDER: Final = Path(os.environ["DREF_SITE_DIR"], "broker")
"""The broker is a folder, which needs no server."""
OUTBOX: Final = FOLDER / "outbox"
"""Where messages are written. Kombu's reader doesn't wait for its writer, and a worker ends at an empty file."""
OUTBOX.mkdir(parents=True, exist_ok=True)

app = Celery("site", broker="filesystem://", set_as_current=False)
app.conf.update(
    broker_transport_options={
        "data_folder_in": str(FOLDER),
        "data_folder_out": str(OUTBOX),
        "polling_interval": 0.05,
        "control_folder": str(FOLDER / "control"),
    },
    worker_hijack_root_logger=False,
    broker_connection_retry_on_startup=True,
    task_acks_late=True,
)
task: Callable[..., Any] = app.task

visits = Counter("visits")
counted = Counter("counted", flush_interval=3600)
done = Counter("done")
struck = Counter("struck")


def deliver() -> None:
    """Moves the messages that are written to where the worker reads them."""
    for message in sorted(OUTBOX.iterdir()):
        message.rename(FOLDER / message.name)


@task
def increment(times: int) -> None:
    for _ in range(times):
        visits.increment()
        counted.increment()
    done.increment()


@task
def settle() -> None:
    from tests.deployments import site

    site.views.increment()
    site.settle(None)


@task
def critical() -> None:
    """Writes its line whole, or there were two inside."""
    inside = Path(os.environ["DREF_SITE_DIR"], "inside")
    with lock("critical", timeout=PATIENCE) as held:
        inside.touch(exist_ok=False)
        ContentType.objects.count()
        inside.unlink()
        held.check()
    done.increment()


@task
def hold() -> None:
    """Holds a lock until the file `finish` exists, and touches the file `renewed` after each renewal."""
    from tests.deployments import site  # it makes renewals frequent

    with lock("held", ttl=PATIENCE) as held:
        while not (site.FOLDER / "finish").exists():
            deadline = held.deadline()
            wait_until(lambda old=deadline: held.deadline() > old, "a renewal", PATIENCE)
            (site.FOLDER / "renewed").touch()
        held.check()
    done.increment()


@task(soft_time_limit=1)  # type: ignore[untyped-decorator]
def lock_rows() -> None:
    """Takes one short lock after the other until its time limit strikes, wherever that is."""
    try:
        for number in count():
            with lock(f"row:{number % 50}", timeout=PATIENCE):
                pass
    except SoftTimeLimitExceeded:
        struck.increment()
    finally:
        done.increment()
