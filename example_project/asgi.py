"""HTTP and websockets of the demo in one application; `uvicorn example_project.asgi:application`."""

import asyncio
import os
from typing import Any

from django.contrib.staticfiles.handlers import ASGIStaticFilesHandler

from dref_django.asgi import get_asgi_application

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "example_project.settings")

# The demo runs without DEBUG, and has no web server for its static files.
site = ASGIStaticFilesHandler(get_asgi_application())

# Only now: these need the apps to be loaded.
from dref_django import start_schedules  # noqa: E402
from dref_django.fields import start_mirrors  # noqa: E402

from . import jobs, stopping  # noqa: E402
from .settings import DIRECTORY, NAME  # noqa: E402
from .work import Worker  # noqa: E402

stopping.keep_quiet(DIRECTORY)
start_mirrors()  # of the articles' scores

# A server process, and no other command, takes part in the work.
start_schedules()
Worker(NAME).start()


async def application(scope: Any, receive: Any, send: Any) -> None:
    """Serves the site, and ends the jobs when the server stops. Django itself ignores ASGI's lifespan events."""
    if scope["type"] != "lifespan":
        await site(scope, receive, send)
        return
    await receive()
    await send({"type": "lifespan.startup.complete"})
    await receive()
    await asyncio.to_thread(jobs.stop)
    await send({"type": "lifespan.shutdown.complete"})
