"""Runs one site, and writes what it observes into `seen.json`."""

import json
import logging
import sys
from pathlib import Path

import django
from django.conf import settings

import dref_django

CONTRIB = ("admin", "auth", "contenttypes", "messages", "sessions")
PROCESSORS = [
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
]
SETTINGS = {
    "SILENCED_SYSTEM_CHECKS": ["dref.E023"],  # the tests' Redis keeps nothing on the disk
    "SECRET_KEY": "only for the comparison of releases",
    "ALLOWED_HOSTS": ["testserver"],
    "INSTALLED_APPS": [*(f"django.contrib.{name}" for name in CONTRIB), "dref_django", "rest_framework", __package__],
    "MIDDLEWARE": [
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django.contrib.messages.middleware.MessageMiddleware",
        f"{__package__}.project.middleware",
    ],
    "TEMPLATES": [
        {
            "BACKEND": "django.template.backends.django.DjangoTemplates",
            "APP_DIRS": True,
            "OPTIONS": {"context_processors": PROCESSORS},
        }
    ],
    "ROOT_URLCONF": f"{__package__}.project",
    "STATIC_URL": "/static/",
    "DEFAULT_AUTO_FIELD": "django.db.models.BigAutoField",
    "MIGRATION_MODULES": {"desk": "desk_migrations"},
    "DREF_LIVE": {"HEARTBEAT": 3600, "RECHECK": 3600},  # so that no count depends on the machine's speed
}


def main(tree, site, backend, database):
    assert Path(dref_django.__file__).parents[1] == Path(tree), "another release was imported"
    Path("desk_migrations").mkdir()
    Path("desk_migrations/__init__.py").touch()
    sys.path.append(str(Path.cwd()))
    settings.configure(**SETTINGS, DATABASES={"default": database}, DREF_BACKEND=backend)
    django.setup()
    logging.disable()
    from . import project, sites

    seen = {}
    for label, result in getattr(sites, site)():
        seen[f"{site}: {label}"] = result
        seen[f"{site}: {label}: calls"] = dict(sorted(project.calls.items()))
        project.calls.clear()
    Path("seen.json").write_text(json.dumps(seen))
