"""Settings of the site: the suite's, with the backend that the test has chosen."""

import json
import os

from tests.settings import *  # noqa: F403

ROOT_URLCONF = "tests.deployments.site"
WSGI_APPLICATION = "tests.deployments.wsgi.application"
DREF_BACKEND = json.loads(os.environ["DREF_SITE_BACKEND"])

if name := os.environ["DREF_SITE_POSTGRES"]:  # a database that has our tables
    DATABASES[name] = {**DATABASES["pg"], "NAME": name}  # noqa: F405
SILENCED_SYSTEM_CHECKS = ["dref.E021", "dref.E023"]  # the tests' Redis is a cache too, and keeps nothing on the disk
