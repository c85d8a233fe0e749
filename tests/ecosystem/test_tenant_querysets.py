"""Blocks on one parent's rows under django-tenants."""

import json

import pytest

from tests.support.processes import run_python

PROGRAM = """
import os
os.environ["DJANGO_SETTINGS_MODULE"] = "tests.ecosystem.tenants.live_settings"
import django
from django.conf import settings
settings.ROOT_URLCONF = "tests.ecosystem.tenant_querysets"
django.setup()
from tests.ecosystem.tenant_querysets import main
main()
"""


@pytest.mark.usefixtures("redis_server", "tenants_database")
def test_block_of_a_tenant_follows_the_rows_of_one_parent():
    found = json.loads(run_python(PROGRAM).splitlines()[-1])
    assert found["polls"] == [2, 0, 1, 1]
    assert found["told"] == found["names"]
