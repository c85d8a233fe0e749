"""The site of `startup`: Django's default apps and middleware, the admin, and one view. It answers its own requests.

valgrind ends one count and begins the next at each call of `getppid`.
"""

import gc
import os
import sys
import time
from pathlib import Path
from typing import Any, Final

import django
from django.conf import settings
from django.core.handlers.wsgi import WSGIHandler
from django.http import HttpRequest, HttpResponse
from django.template import Context, Engine, engines
from django.urls import path

APPS: Final = ("admin", "auth", "contenttypes", "messages", "sessions", "staticfiles")
MIDDLEWARE: Final = (
    "django.middleware.security.SecurityMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.common.CommonMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
    "django.middleware.clickjacking.XFrameOptionsMiddleware",
)
BLOCK: Final = "{% load dref %}{% dref_script %}{% dref_block %}Hello{% enddref_block %}"
ROW: Final = (
    "<tr>{% with n=row.n %}<td>{{ n }}{% endwith %}<td>{{ row.name }}{% if row.paid %}<td>{{ row.city }}{% endif %}"
)

urlpatterns: list[Any] = []


def set_up(uses: str, redis_url: str) -> WSGIHandler:
    apps = [f"django.contrib.{name}" for name in APPS]
    if uses not in ("nothing", "redis-py"):
        apps.append("dref_django")
    settings.configure(
        INSTALLED_APPS=apps,
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        MIDDLEWARE=MIDDLEWARE,
        TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates"}],
        SECRET_KEY="only-for-the-benchmark",
        ROOT_URLCONF=__name__,
        ALLOWED_HOSTS=["*"],
        STATIC_URL="/static/",
    )
    if uses == "lock":
        settings.DREF_BACKEND = {"BACKEND": "redis", "TIMEOUT": 120, "OPTIONS": {"URL": redis_url}}  # valgrind is slow
    django.setup()
    from django.contrib import admin

    urlpatterns.append(path("admin/", admin.site.urls))
    urlpatterns.append(path("", view, {"uses": uses, "redis_url": redis_url}))
    urlpatterns.append(path("empty/", lambda request: HttpResponse()))
    return WSGIHandler()


def view(request: HttpRequest, uses: str, redis_url: str) -> HttpResponse:
    if uses == "redis-py":
        import redis

        with redis.Redis.from_url(redis_url).lock(f"order:{os.getpid()}", timeout=120):
            pass
    elif uses == "lock":
        from dref_django import lock

        with lock(f"order:{os.getpid()}", ttl=120):
            pass
    elif uses == "ref":
        from dref_django import Counter

        Counter("visits")
    source = BLOCK if uses in ("block", "ref") else "Hello"
    return HttpResponse(engines["django"].from_string(source).render({}, request))


def get(handler: WSGIHandler, url: str, times: int = 1) -> None:
    environ = {"REQUEST_METHOD": "GET", "PATH_INFO": url, "HTTP_HOST": "shop", "wsgi.input": sys.stdin.buffer}
    for _ in range(times):
        response = handler(dict(environ), lambda *_: None)  # type: ignore[arg-type]
        response.close()
        assert response.status_code == 200, response


def count_later_work(handler: WSGIHandler) -> None:
    engine = Engine(loaders=[("django.template.loaders.locmem.Loader", {"row": ROW})])
    page = engine.from_string("{% for row in rows %}{% include 'row' %}{% endfor %}")
    rows = [{"n": str(n), "name": "Ann", "paid": True, "city": "Oslo"} for n in range(1000)]
    page.render(Context({"rows": rows[:50]}))
    get(handler, "/empty/", 50)
    gc.freeze()
    os.getppid()
    page.render(Context({"rows": rows}))
    os.getppid()
    get(handler, "/empty/", 100)
    os.getppid()


def print_size() -> None:
    """Prints the resident KiB, the threads, and the number of our modules."""
    time.sleep(1)  # for what the request has started in the background
    lines = Path("/proc/self/status").read_text(encoding="utf-8").splitlines()
    status = {name: value for name, _, value in (line.partition(":") for line in lines)}
    modules = [name for name in list(sys.modules) if name.startswith("dref_django")]
    print(status["VmRSS"].split()[0], status["Threads"].strip(), len(modules), flush=True)


def main(uses: str, redis_url: str, measure: str) -> None:
    handler = set_up(uses, redis_url)
    get(handler, "/")
    os.getppid()
    if measure == "size":
        print_size()
    else:
        count_later_work(handler)
    os._exit(0)


if __name__ == "__main__":
    main(*sys.argv[1:])
