"""django-money replaces the JSON serializer, and django-auditlog calls it at each save. They get their own process."""

import pytest

from tests.fields.site import ModelSite
from tests.support.servers import RedisServer

MODELS = """
    from auditlog.registry import auditlog
    from djmoney.models.fields import MoneyField

    @auditlog.register(serialize_data=True)
    class Product(models.Model):
        price = MoneyField(max_digits=6, decimal_places=2, default_currency="EUR")
        likes = DRefCounterField()
        sold = DRefCounterField(mirror=True)
        featured = DRefFlagField()
        sizes = DRefField(default=dict, type=dict[str, int])
        note = DRefField(default="new", type=str | None)
"""


@pytest.fixture
def server():
    with RedisServer() as server:
        yield server


@pytest.fixture
def site(tmp_path, server):
    site = ModelSite(tmp_path, server.url)
    site.settings["INSTALLED_APPS"] += ["django.contrib.auth", "django.contrib.contenttypes", "djmoney", "auditlog"]
    site.settings["SERIALIZATION_MODULES"] = {"json": "djmoney.serializers"}
    site.models(MODELS)
    site.run("""
        from djmoney.money import Money
        manage("makemigrations shop"), manage("migrate")
        Product.objects.create(price=Money("2.50", "USD"), likes=407, sold=3, featured=True, sizes={"s": 1}, note=None)
    """)
    return site


def test_dump_restores_every_value(site):
    site.run("""
        from djmoney.money import Money
        assert manage("dumpdata shop --output dump.json") == ""
        Product.objects.all().delete()
        assert "Installed 1 object" in manage("loaddata dump.json")
        tea = Product.objects.get(sold=3)
        values = [ref.get() for ref in (tea.likes, tea.sold, tea.featured, tea.sizes, tea.note)]
        assert (tea.price, values) == (Money("2.50", "USD"), [407, 3, True, {"s": 1}, None]), values
    """)


def test_save_is_logged_while_the_backend_is_down(site, server):
    server.stop()
    site.settings["DREF_BACKENDS"]["default"]["TIMEOUT"] = 0.1  # auditlog calls str() on each field
    site.run("""
        from djmoney.money import Money
        tea = Product.objects.get()
        tea.price = Money(3, "USD")
        tea.save()
        assert Product.objects.get().price == Money(3, "USD")
        logged = LogEntry.objects.get(action=LogEntry.Action.UPDATE).serialized_data["fields"]
        assert logged.keys() == {"price", "price_currency"}, logged
    """)
