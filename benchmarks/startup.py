"""What does the app add to a project's start, to a template and to a request?

valgrind counts the instructions, so a busy machine does not disturb the figures. The project has the admin,
and Django's default middleware.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from benchmarks import harness

# valgrind ends one count and begins the next at each call of `getppid`.
SCRIPT = """
import gc, os, sys
import django
from django.conf import settings
from django.core.handlers.wsgi import WSGIHandler
from django.http import HttpResponse
from django.template import Context, Engine
from django.urls import path

uses = sys.argv[1]
apps = [f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes", "messages", "sessions")]
settings.configure(
    INSTALLED_APPS=apps if uses == "nothing" else [*apps, "dref_django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    MIDDLEWARE=[
        "django.middleware.security.SecurityMiddleware",
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.middleware.common.CommonMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django.contrib.messages.middleware.MessageMiddleware",
        "django.middleware.clickjacking.XFrameOptionsMiddleware",
    ],
    SECRET_KEY="only-for-the-benchmark",
    ROOT_URLCONF="__main__",
    ALLOWED_HOSTS=["*"],
    DREF_BACKEND="memory",
)
urlpatterns = [path("", lambda request: HttpResponse())]
django.setup()
if uses == "ref":
    from dref_django import Counter
    Counter("visits")
os.getppid()

row = "<tr>{% with n=row.n %}<td>{{ n }}{% endwith %}<td>{{ row.name }}{% if row.paid %}<td>{{ row.city }}{% endif %}"
engine = Engine(loaders=[("django.template.loaders.locmem.Loader", {"row": row})])
page = engine.from_string("{% for row in rows %}{% include 'row' %}{% endfor %}")
rows = [{"n": str(n), "name": "Ann", "paid": True, "city": "Oslo"} for n in range(1000)]
handler = WSGIHandler()
environ = {"REQUEST_METHOD": "GET", "PATH_INFO": "/", "HTTP_HOST": "shop", "wsgi.input": sys.stdin.buffer}

def request(times):
    for _ in range(times):
        handler(dict(environ), lambda *_: None).close()

page.render(Context({"rows": rows[:50]}))
request(50)
gc.freeze()
os.getppid()
page.render(Context({"rows": rows}))
os.getppid()
request(100)
os.getppid()
os._exit(0)
"""
PROJECTS = {"without the app": "nothing", "with the app": "app", "with the app and a ref": "ref"}


def main() -> None:
    if shutil.which("valgrind") is None:
        sys.exit("This benchmark needs valgrind.")
    counts = {project: instructions(uses) for project, uses in PROJECTS.items()}
    plain = counts["without the app"]
    rows = [
        (project, *(f"{own / 1e6:,.1f} ({own / base:.2f})" for own, base in zip(figures, plain, strict=True)))
        for project, figures in counts.items()
    ]
    work = ("start of Python and Django", "1,000 rows with `include` and `with`, no ref shown", "100 empty requests")
    harness.table(("millions of instructions, by valgrind (ratio)", *work), rows)


def instructions(uses: str) -> list[int]:
    """Of the start, the template and the requests."""
    with tempfile.TemporaryDirectory() as folder:
        env = {**os.environ, "PYTHONHASHSEED": "0", "PYTHONDONTWRITEBYTECODE": ""}
        program = [sys.executable, "-c", SCRIPT, uses]
        subprocess.run(program, env=env, check=True)  # writes the bytecode
        options = ["-q", "--tool=callgrind", "--dump-before=getppid", f"--callgrind-out-file={folder}/part"]
        subprocess.run(["valgrind", *options, *program], env=env, check=True)
        start, _warm_up, template, requests = (Path(folder, f"part.{n}").read_text() for n in range(1, 5))
    return [int(re.findall(r"(?m)^totals: (\d+)", part)[0]) for part in (start, template, requests)]
