"""With django-tenants, `migrate_schemas` stops at a changed ref field, although only tenants have its rows."""

import pytest

from tests.ecosystem.tenant_site import MODELS, tenant_site

STOCK = "stock = DRefCounterField(default=50)"
IN_ACME = "Client.objects.get(schema_name='acme').activate()\n"


@pytest.fixture
def site(tmp_path, redis_server, postgres_server):
    with tenant_site(tmp_path, redis_server.url, postgres_server.url) as site:
        yield site


def test_changed_default_and_name_stop_before_any_tenant_is_migrated(site):
    site.run(IN_ACME + "Article.objects.create(), Article.objects.create(stock=7)")
    site.models(MODELS["shop"].replace(STOCK, "left = DRefCounterField(default=60)"))
    site.run('assert "FAILED shop.Article has lost the ref field stock" in manage("migrate_schemas")')
    site.migration("shop.0002", "shop.0001_initial", 'RenameRefField("Article", "stock", "left")')
    site.run('assert "add missing=50 " in manage("migrate_schemas") and "add missing=50 " in manage("dref doctor")')
    site.models(MODELS["shop"].replace(STOCK, "left = DRefCounterField(default=60, missing=50)"))
    site.run(
        'assert "FAILED" not in manage("migrate_schemas")\n'
        f"{IN_ACME}Article.objects.create()\n"
        'assert [row.left.get() for row in Article.objects.order_by("pk")] == [50, 7, 60]'
    )
