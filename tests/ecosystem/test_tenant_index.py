"""Under django-tenants, the index for mirrored counters is built once, beside the shared tables."""

import shutil

from tests.ecosystem.tenant_site import BY_SCHEMA, MODELS, SETTINGS
from tests.fields.site import ModelSite
from tests.releases.stores import new_database
from tests.support.patience import PATIENCE

PROGRAM = """
    from django.db import connection
    from dref_django.backends.postgres import change_index
    change_index.OLDEST_SERVER = 0
    def schemas():
        with connection.cursor() as cursor:
            cursor.execute("SELECT schemaname FROM pg_indexes WHERE indexname = 'dref_entry_changed'")
            return cursor.fetchall()
    call_command("makemigrations", "shop", "customers", verbosity=0)
    call_command("migrate_schemas", "--shared", verbosity=0)
    assert schemas() == [("public",)]
    connection.cursor().execute(change_index.DROP)
    Client(schema_name="acme").save(verbosity=0)
    assert schemas() == [], "a tenant's sign-up must not wait for a build"
    call_command("migrate_schemas", verbosity=0)
    assert schemas() == [("public",)]
"""


def test_only_the_shared_schema_builds_the_index(tmp_path, postgres_server):
    site = ModelSite(tmp_path, "")
    shutil.copytree(tmp_path / "shop", tmp_path / "customers")
    (tmp_path / "shop/tenants.py").write_text(BY_SCHEMA)
    site.models(MODELS["customers"], "customers")
    site.models("class Article(models.Model):\n    views = DRefCounterField(mirror=True)")
    with new_database(postgres_server.url) as database:
        site.settings |= SETTINGS
        site.settings["DATABASES"] = {"default": {**database, "ENGINE": "django_tenants.postgresql_backend"}}
        site.settings["DREF_BACKENDS"] = {"default": {"BACKEND": "postgres", "TIMEOUT": PATIENCE}}
        site.run(PROGRAM)
