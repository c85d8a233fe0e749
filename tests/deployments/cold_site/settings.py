import json
import os

SECRET_KEY = "only for tests"
ALLOWED_HOSTS = ["127.0.0.1"]
ROOT_URLCONF = "tests.deployments.cold_site.urls"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "dref_django", "tests.deployments.cold_site"]
MIDDLEWARE = ["django.contrib.sessions.middleware.SessionMiddleware", "tests.deployments.cold_site.middleware.bans"]
TEMPLATES = [{"BACKEND": "django.template.backends.django.DjangoTemplates"}]
SESSION_ENGINE = "django.contrib.sessions.backends.cache"
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": os.environ["DREF_SITE_SQLITE"],
        "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 60},
    }
}
DREF_BACKEND = json.loads(os.environ["DREF_SITE_BACKEND"])
CACHES = {"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": DREF_BACKEND["OPTIONS"]["URL"]}}
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"stderr": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["stderr"]},
}
SILENCED_SYSTEM_CHECKS = ["dref.E021", "dref.E023"]  # the tests' Redis is a cache too, and keeps nothing on the disk
