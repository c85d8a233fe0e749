"""A site's worker with the URLs of the manual's page on monitoring. It takes commands as `faults/worker.py` does."""

import asyncio
import json
import os
import re
import sys

import django
from django.conf import settings
from django.core.management import call_command
from django.test import Client
from django.urls import path

import dref_django as dref
from tests.settings import SECRET_KEY
from tests.support.examples import ROOT
from tests.support.patience import PATIENCE

PAGE = (ROOT / "docs/operations/monitoring.md").read_text()


def get(url):
    response = Client().get(url, headers={"Authorization": "Bearer a long secret from your settings"})
    return response.status_code, response.content.decode()


def write():
    """Returns whether a change succeeded."""
    try:
        dref.Counter("visits").increment()
    except dref.DRefError:
        return False
    return True


def peek():
    dref.Counter("visits").peek()


def take_locks():
    for each in (dref.lock("billing"), dref.Semaphore("exports", 2), dref.ReadWriteLock("prices").write()):
        with each:
            pass


def cancel_requests():
    """Cancels calls, as Django does when the client of an async view disconnects."""

    async def cancel():
        for _ in range(5):
            await dref.Counter("visits").aincrement()
            view = asyncio.create_task(dref.Counter("visits").aincrement())
            await asyncio.sleep(0)
            view.cancel()
            await asyncio.wait([view])

    asyncio.run(cancel())


def hold_until_lost():
    try:
        with dref.lock("billing", ttl=3) as held:
            print(json.dumps({"event": "held"}), flush=True)
            held.lost.wait(PATIENCE)
    except dref.LockLost:
        print(json.dumps({"event": "lost"}), flush=True)


def main():
    urls = type(sys)("urls")
    settings.configure(
        INSTALLED_APPS=["dref_django"],
        SECRET_KEY=SECRET_KEY,
        ALLOWED_HOSTS=["testserver"],
        ROOT_URLCONF=urls,
        LOGGING={"version": 1, "handlers": {"none": {"class": "logging.NullHandler"}}, "root": {"handlers": ["none"]}},
        DREF_METRICS=True,
        **json.loads(os.environ["DREF_TEST_SETTINGS"]),
    )
    django.setup()
    urls.path = path
    for code in re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL):
        exec(code, vars(urls))  # noqa: S102
    urls.urlpatterns.append(path("health/degraded/", urls.HealthView.as_view(degraded_status=503)))
    call_command("migrate", verbosity=0)
    for line in sys.stdin:
        command = json.loads(line)
        number = command.pop("id")
        result = globals()[command.pop("do")](**command)
        print(json.dumps({"id": number, "result": result}), flush=True)


if __name__ == "__main__":
    main()
