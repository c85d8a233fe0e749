"""Live pages under django-tenants: each schema has users of its own, and all share the sessions."""

import os

from tests.ecosystem.tenants.settings import *  # noqa: F403
from tests.ecosystem.tenants.settings import DATABASES, SHARED_APPS

DATABASES["default"]["NAME"] = os.environ["TENANTS_DATABASE"]
SHARED_APPS = [*SHARED_APPS, "django.contrib.auth", "django.contrib.sessions"]
TENANT_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "tests.ecosystem.tenants"]
INSTALLED_APPS = [*SHARED_APPS, "tests.ecosystem.tenants"]
MIDDLEWARE = [
    "django_tenants.middleware.main.TenantMainMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "tests.live.access.rendered_site.other_sign_ins",
    "tests.ecosystem.tenants.visits.resolving",
]
LOGGING = {"version": 1, "loggers": {"dref_django": {"level": "ERROR"}}}  # refusals are expected
ALLOWED_HOSTS = [".example"]
ROOT_URLCONF = "tests.ecosystem.tenants.visits"
TEMPLATES = [{"BACKEND": "django.template.backends.django.DjangoTemplates"}]
DREF_POLICY = "dref_django.live.policy.AsRendered"
