"""Settings of the site that streams answers."""

import json
import os

from tests.settings import DATABASES, SECRET_KEY  # noqa: F401

ALLOWED_HOSTS = ["*"]
INSTALLED_APPS = ["dref_django"]
MIDDLEWARE = ["django.middleware.gzip.GZipMiddleware"]
ROOT_URLCONF = "tests.deployments.streaming_site"
DREF_BACKEND = json.loads(os.environ["DREF_SITE_BACKEND"])
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"log": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["log"]},
}

if name := os.environ["DREF_SITE_POSTGRES"]:  # a database that has our tables
    DATABASES[name] = {**DATABASES["pg"], "NAME": name}
