"""django-tenants: a lost store is an outage for every tenant, and one command ends it for all."""

import secrets

from .tenant_site import BY_SCHEMA, tenant_site

SEED = """
    from django_tenants.utils import schema_context
    for schema in ("acme", "globex"):
        with schema_context(schema):
            Article.objects.create(stock=7)
"""
AFTER_LOSS = """
    from django_tenants.utils import schema_context
    from dref_django import Unavailable
    def stocks():
        for schema in ("acme", "globex"):
            with schema_context(schema):
                try:
                    yield Article.objects.get().stock.get()
                except Unavailable as error:
                    yield "dref accept" in str(error)
    assert list(stocks()) == [True, True]
    from contextlib import redirect_stdout
    with redirect_stdout(io.StringIO()) as out:
        call_command("migrate_schemas")
    assert out.getvalue().count("dref accept") == 1, out.getvalue()
    assert "Accepted" in manage("dref accept")
    assert list(stocks()) == [50, 50]
"""


def test_every_tenant_is_refused_until_the_store_is_accepted(tmp_path, redis_server, postgres_server):
    with tenant_site(tmp_path, redis_server.url, postgres_server.url, BY_SCHEMA) as site:
        site.run(SEED)
        site.settings["DREF_BACKENDS"]["default"]["KEY_PREFIX"] = secrets.token_hex(8)
        site.run(AFTER_LOSS, SILENCED_SYSTEM_CHECKS=[])
