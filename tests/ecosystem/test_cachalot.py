"""django-cachalot caches a policy's queries. It patches Django, so it gets its own process."""

import json

from tests.support.processes import run_python

PROGRAM = """
import logging
import django
from django.conf import settings

settings.configure(
    SECRET_KEY="only-for-tests", ALLOWED_HOSTS=["*"], ROOT_URLCONF="tests.live.access.rendered_site",
    DREF_BACKEND="memory", STATIC_URL="/static/",
    INSTALLED_APPS=[
        "django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions", "cachalot", "dref_django"
    ],
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "tests.ecosystem.cachalot_site.set_tenant",
    ],
    TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates"}],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": %r}},
)
django.setup()
logging.disable(logging.WARNING)  # denials are expected
from tests.ecosystem.cachalot_site import main
main()
"""


def test_page_of_one_tenant_does_not_open_its_values_to_another(tmp_path):
    output = run_python(PROGRAM % str(tmp_path / "db"))
    assert json.loads(output.splitlines()[-1]) == {"bob": ["test.bob"], "ann": []}
