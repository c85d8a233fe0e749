"""Under django-tenants, values follow a renamed or cloned tenant, and no new tenant gets those of a former one."""

from textwrap import dedent

import pytest

from tests.ecosystem.tenant_site import tenant_site

pytestmark = pytest.mark.trial

FUNCTIONS = """
def namespace(model, alias):
    return "public" if model._meta.app_label == "customers" else connections[alias].schema_name
def by_key(model, alias):
    return "" if connections[alias].schema_name == "public" else f"t{connections[alias].tenant.pk}"
"""
START = """
import pytest
from django.db import connection
from django_tenants.utils import schema_context, schema_exists, schema_rename
from dref_django import *
from dref_django.logs.consumers.checkpoints import Checkpoint, Stored

def new_tenant(schema, like="globex"):
    tenant = Client(schema_name=schema)
    tenant.auto_create_schema = False
    tenant.save()
    with connection.cursor() as cursor:  # as `clone_tenant` does, which takes seconds
        cursor.execute(f"CREATE SCHEMA {schema}")
        for table in ("shop_article", "shop_order"):
            cursor.execute(f"CREATE TABLE {schema}.{table} AS TABLE {like}.{table}")
    return tenant

def log_of(schema):
    return Log(f"{schema}:orders", keep=100)

def fill(tenant):
    schema = tenant.schema_name
    with tenant:
        Article.objects.create(pk=1, views=5)
        Order.objects.create(notes={"gift": True})
        DRef(f"{schema}:iban", "", history=5).set("DE1", ttl=3600)
        Counter(f"sales:{schema}").set(3)
        Flag(f"{schema}:beta").roll_out(percent=100)
        once("welcome", key=f"{schema}:1").run(int)
        positions = [log_of(schema).append("x" * 5000) for _ in range(3)]
        Stored(log_of(schema), ["bill"]).write(Checkpoint(positions[0], f"{schema}:orders:bill:aside"))
        series = Series(f"{schema}:visits")
        series.add(4)
        series.flush()

def assert_filled(tenant):
    schema = tenant.schema_name
    with tenant:
        assert (Article.objects.get().views.get(), Order.objects.get().notes.get()) == (5, {"gift": True})
        iban = DRef(f"{schema}:iban", "", history=5)
        assert [change.new for change in iban.history()] == [iban.get()] == ["DE1"]
        with pytest.raises(InvalidValue, match="expires"):
            iban.get_and_set("DE2")
        assert Counter(f"sales:{schema}").get() == 3
        assert Flag(f"{schema}:beta").on(1) and once("welcome", key=f"{schema}:1").done()
        assert len(log_of(schema).read()) == 3 and f"{schema}:orders" in manage("dref logs")
        assert Stored(log_of(schema), ["bill"]).read().aside_log == f"{schema}:orders:bill:aside"
        assert Series(f"{schema}:visits").total("1h") == 4
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory, redis_server, postgres_server):
    with tenant_site(tmp_path_factory.mktemp("site"), redis_server.url, postgres_server.url, FUNCTIONS) as site:
        yield site


@pytest.fixture
def run(site):
    return lambda program, **settings: site.run(START + dedent(program), **settings)


def test_renamed_tenant_keeps_its_values(run):
    run("""
        tenant = new_tenant("before")
        fill(tenant)
        Flag("beta").roll_out(users=["before/1", "globex/1"])
        schema_rename(tenant, "after")
        assert_filled(tenant)
        assert Flag("beta").rollout.get().users == {"after/1", "globex/1"}
        assert Counter("before/shop.article.1.views").get() == 0 and log_of("before").read() == []

        with pytest.raises(Conflict, match="dref tenant prune before --delete"):
            schema_rename(tenant, "before")  # it has kept the names that may not have been the tenant's
        assert schema_exists("after") and tenant.schema_name == "after"
        assert "FAILED" not in manage("dref tenant prune before --delete")
        schema_rename(tenant, "before")
        assert_filled(tenant)
    """)


@pytest.mark.parametrize("function", ["namespace", "by_key"])
def test_command_copies_a_clones_values(run, function):
    program = f"""
        source = new_tenant("source_{function}")
        fill(source)
        clone = new_tenant("clone_{function}", like=source.schema_name)
        command = "dref tenant copy source_{function} clone_{function}"
        assert "FAILED" not in manage(command)
        assert_filled(clone)
        assert_filled(source)

        with clone:
            Article.objects.get().views.increment()
            assert "Copied 0 entries" in manage(command)
            assert Article.objects.get().views.get() == 6
        assert "FAILED" in manage("dref tenant copy typo clone_{function}")
        assert "FAILED" in manage("dref tenant copy source_{function} typo")
    """
    run(program, DREF_FIELD_NAMESPACE=f"shop.tenants.{function}")


def test_schema_of_a_former_tenant_is_free_once_its_values_are_deleted(run):
    run("""
        DRef("gone:setup", "").set("creating")  # by its sign-up
        tenant = new_tenant("gone")
        fill(tenant)
        Flag("gamma").roll_out(users=["gone/1", "globex/1"])
        assert "still exists" in manage("dref tenant prune gone --delete")
        tenant.delete(force_drop=True)

        listed = manage("dref tenant prune gone")
        assert "gone/shop.article.1.views" in listed and "sales:gone" in listed
        with pytest.raises(Conflict, match="values of a former tenant"):
            new_tenant("gone")
        assert "FAILED" not in manage("dref tenant prune gone --delete")
        assert "gone" not in manage("dref list") + manage("dref logs") + manage("dref series")
        assert not once("welcome", key="gone:1").done()
        assert Flag("gamma").rollout.get().users == {"globex/1"}
        DRef("gone:setup", "").set("creating")
        new_tenant("gone")
    """)


def test_sign_up_that_has_failed_can_be_repeated(run):
    run("""
        from unittest import mock
        DRef("retried:setup", "").set("creating")
        with mock.patch.object(Client, "create_schema", side_effect=OSError), pytest.raises(OSError):
            Client(schema_name="retried").save()
        new_tenant("retried")
    """)


def test_tenant_that_is_named_like_a_part_of_other_names_takes_none_of_them(run):
    program = """
        class Site:
            __module__ = "shop.refs"
            banner = Counter()
        declared = Counter("shop:total")
        others = ["globex/shop.article.9.views", "shop.article.changes", "shop:exports:1", "shop:globex:1"]
        for name in [*others, Site.banner.name, declared.name]:
            Counter(name).set(1)
        tenant = new_tenant("shop")
        schema_rename(tenant, "store")
        assert "2 entries were kept" in manage("dref tenant prune shop --delete")
        assert [Counter(name).get() for name in others] + [Site.banner.get(), declared.get()] == [1] * 6
    """
    run(program, DREF_SHARED_NAMES=["shop:exports:*"])
