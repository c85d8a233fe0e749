"""A whole site in one file. `test_apache.py` installs it as `shop/wsgi.py`."""

import os
from pathlib import Path

import shop
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, JsonResponse
from django.urls import path

from dref_django import Counter, schedule, start_schedules

BASE_DIR = Path(shop.__file__).parents[1]

settings.configure(
    SECRET_KEY="only-for-tests",
    ALLOWED_HOSTS=["127.0.0.1"],
    ROOT_URLCONF=__name__,
    USE_I18N=False,
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "dref_django"],
    DREF_BACKEND={"BACKEND": "raft", "TIMEOUT": 60, "OPTIONS": {"DATA_DIR": BASE_DIR / "node"}},
    DREF_METRICS=True,
)
application = get_wsgi_application()

from dref_django.monitoring.metrics import scrape_with_token  # noqa: E402 -- it needs the settings

visits = Counter("visits", flush_interval=3600)


def visit(request: HttpRequest) -> JsonResponse:
    visits.increment()
    return JsonResponse({"process": os.getpid()})


def stored(request: HttpRequest) -> JsonResponse:
    return JsonResponse({"process": os.getpid(), "visits": Counter("visits").get()})


@schedule(every=1)
def leave_process_id() -> None:
    (BASE_DIR / f"scheduler-{os.getpid()}").touch()


urlpatterns = [path("visit/", visit), path("stored/", stored), path("metrics/", scrape_with_token("open-sesame"))]
start_schedules()
