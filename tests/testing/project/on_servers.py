"""Settings of a project whose tests use a server: the postgres backend, or the one that DREF_TEST_BACKEND names."""

import os

from tests.settings import *  # noqa: F403
from tests.settings import DATABASES

if os.environ["TESTS_USE"] == "postgres":
    DATABASES = {"default": DATABASES["pg"] | {"TEST": {"NAME": f"test_project_{os.getpid()}"}}}
    DREF_BACKEND = "postgres"
    del DREF_TEST_BACKEND  # noqa: F821
else:
    DREF_TEST_BACKEND = {"BACKEND": "redis", "OPTIONS": {"URL": os.environ["DREF_TEST_REDIS_URL"]}}
