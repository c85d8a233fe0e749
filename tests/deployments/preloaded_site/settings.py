import json
import os

SECRET_KEY = "only for tests"
ALLOWED_HOSTS = ["127.0.0.1"]
INSTALLED_APPS = ["dref_django", "tests.deployments.preloaded_site"]
ROOT_URLCONF = "tests.deployments.preloaded_site.urls"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {"default": json.loads(os.environ["DREF_SITE_DATABASE"])}
DREF_BACKEND = json.loads(os.environ["DREF_SITE_BACKEND"])
SILENCED_SYSTEM_CHECKS = ["dref.E023"]  # the tests' Redis keeps nothing on the disk
