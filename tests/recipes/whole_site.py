"""Starts the guide's recipes beside the rest of a site."""

import secrets
from contextlib import contextmanager
from textwrap import dedent

from tests.recipes.project import running, write_project

SETTINGS = """
INSTALLED_APPS += ["django.contrib.admin", "django.contrib.messages", "django.contrib.sessions"]
MIGRATION_MODULES |= {"admin": None, "sessions": None, "dref_django": None}
MIDDLEWARE[:0] = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
TEMPLATES[0]["OPTIONS"]["context_processors"] += [
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
]
ROOT_URLCONF = "site_urls"
"""
URLS = """
from django.apps import apps
from django.contrib import admin
from django.contrib.auth.models import User
from django.urls import include, path
from django.views.generic import DetailView
from dref_django.monitoring.health import HealthView
from dref_django.monitoring.metrics import scrape_with_token
from waiting_page.views import wait

for model in apps.get_models():
    if not admin.site.is_registered(model) and not model._meta.app_label.startswith("dref"):
        admin.site.register(model)

urlpatterns = [
    path("admin/", admin.site.urls),
    path("health/dref/", HealthView.as_view()),
    path("metrics/", scrape_with_token("the secret of the scraper")),
    path("users/<int:pk>/", DetailView.as_view(model=User, template_name="base.html")),
    path("orders/<int:pk>/", wait),
    path("", include("unread_badge.urls")),
    path("", include("urls")),
]
"""
ORDER = """
from django.db import models

class Order(models.Model):
    status = models.CharField(max_length=10)
    company = models.ForeignKey("invoice_numbers.Company", models.CASCADE, null=True)
"""
TOOLS = """
import re, secrets
from unittest.mock import patch
from celery import Celery
from django.contrib.auth.models import User
from django.test import Client
from django.utils.html import strip_tags

Celery(task_always_eager=True, task_eager_propagates=True).set_default()

def new_user(**fields):
    return User.objects.create(username=secrets.token_hex(6), **fields)

def browser_of(user):
    browser = Client()
    browser.force_login(user)
    return browser

def words(response):
    return " ".join(strip_tags(re.sub("(?s)<(style|script).*?</(style|script)>", "", response.text)).split())

def new_admin():
    return browser_of(new_user(is_staff=True, is_superuser=True))

def edit_in_admin(row, meanwhile, **changes):
    '''Opens the row's form, calls `meanwhile`, and then sends what the form showed, with the changes.'''
    browser = new_admin()
    url = f"/admin/{row._meta.app_label}/{row._meta.model_name}/{row.pk}/change/"
    shown = dict(re.findall('<input type="(?:text|number|hidden)" name="(.+?)" value="(.*?)"', browser.get(url).text))
    meanwhile()
    assert browser.post(url, shown | changes).status_code == 302

def save_stale(row, meanwhile, update_fields=None, **changes):
    stale = type(row).objects.get(pk=row.pk)
    meanwhile()
    for name, value in changes.items():
        setattr(stale, name, value)
    stale.save(update_fields=update_fields)

def save_named(row, meanwhile, **changes):
    save_stale(row, meanwhile, update_fields=list(changes), **changes)

def race_the_admin(row, meanwhile, **changes):
    '''Calls `meanwhile` during the POST, after the admin has loaded the row.'''
    with patch.object(type(row), "clean", lambda self: meanwhile()):
        edit_in_admin(row, lambda: None, **changes)
"""


@contextmanager
def started(folder, database, redis_url, timeout, more_models=""):
    """Yields a function that runs a program in one process of the site."""
    backend = {"BACKEND": "redis", "KEY_PREFIX": secrets.token_hex(6), "TIMEOUT": timeout}
    write_project(folder, database, {**backend, "OPTIONS": {"URL": redis_url}})
    with (folder / "recipe_settings.py").open("a") as settings:
        settings.write(SETTINGS)
    (folder / "site_urls.py").write_text(URLS)
    (folder / "waiting_page/models.py").write_text(ORDER + more_models)
    with running(folder, 1) as workers:
        yield lambda program: workers.one(TOOLS + dedent(program))
