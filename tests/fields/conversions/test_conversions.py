"""Converting a column loses nothing silently, whatever its default, its model's manager and the settings are."""

import pytest

from tests.fields.conversions.conversion_steps import TOOLS
from tests.fields.site import ModelSite
from tests.support.on_mysql import is_on_mysql

pytestmark = pytest.mark.trial

MODEL = "class Product(models.Model):\n"
COPY = 'CopyToRefs("Product", "before", "stock")'
FINISH = 'FinishCopyToRefs("Product", "before", "stock"), RemoveField("product", "before")'
ROWS = """
        def insert(*values):
            for value in values:
                sql(f"INSERT INTO shop_product (`before`) VALUES ({value})")
        def stocks():
            return [Product.stock.at(pk).get() for (pk,) in sql("SELECT id FROM shop_product ORDER BY id")]
"""
START = TOOLS + ROWS


@pytest.fixture
def converting(tmp_path, redis_server):
    """Returns a site with an empty table, whose column the migrations 0002 and 0003 will convert."""

    def make(options="default=0", head=MODEL):
        site = ModelSite(tmp_path, redis_server.url)
        site.models(f"{head}    before = models.IntegerField({options})")
        site.run('manage("makemigrations shop"), manage("migrate")')
        site.models(f"{head}    stock = DRefCounterField()")
        site.migration("shop.0002", "shop.0001_initial", COPY, atomic=False)
        site.migration("shop.0003", "shop.0002", FINISH, atomic=False)
        return site

    return make


@pytest.mark.parametrize("options", ["default=0", "default=int", "db_default=0", "db_default=models.Value(0)"])
def test_late_writes_count_once_however_often_the_second_release_is_applied(converting, options):
    program = """
        insert(900), succeeds("migrate shop 0002"), insert(40, 0)
        Product.stock.at(2).decrement(), Product.stock.at(3).set(7)
        succeeds("migrate")
        assert stocks() == [900, 39, 7]
        succeeds("migrate shop 0002")
        sql("UPDATE shop_product SET `before` = `before` + 1")
        succeeds("migrate")
        assert stocks() == [901, 40, 8]
    """
    assert "dref:" not in converting(options).run(START + program)


@pytest.mark.parametrize("options", ["", "db_default=models.functions.Abs(0)", "default=5"])
def test_first_release_stops_unless_the_column_has_the_default_of_the_ref(converting, options):
    site = converting(options)
    site.run(START + '        insert(5), refused("migrate shop 0002", "Give Product.before default=0")')
    with_default = f'AlterField("product", "before", models.IntegerField(default=0)), {COPY}'
    site.migration("shop.0002", "shop.0001_initial", with_default, atomic=False)
    program = """
        succeeds("migrate shop 0002"), insert(0, 10)
        Product.stock.at(2).set(40), Product.stock.at(3).increment()
        succeeds("migrate")
        assert stocks() == [5, 40, 11]
    """
    assert "dref:" not in site.run(START + program)


@pytest.mark.parametrize(("keep", "expected"), [("refs", [6, 40, 3, 0, 8]), ("column", [6, 0, 3, 10, 8])])
def test_second_release_stops_at_a_new_row_whose_column_may_be_a_placeholder(converting, keep, expected):
    site = converting("")
    program = """
        succeeds("migrate shop 0002"), insert(6, 0, 3, 10, 8)
        sql("UPDATE shop_product SET before_copied = 5 WHERE id = 1")
        for pk, stock in [(1, 5), (2, 40), (3, 3), (4, 0)]:
            Product.stock.at(pk).set(stock)
        refused("migrate", "the row 4", 'keep="refs"')
        assert stocks() == [5, 40, 3, 0, 0]
    """
    site.run(START + program)
    site.migration("shop.0003", "shop.0002", FINISH.replace('"stock"', f'"stock", keep="{keep}"'), atomic=False)
    site.run(START + f'        succeeds("migrate"); assert stocks() == {expected}, stocks()')


def test_placeholder_that_equals_the_default_leaves_the_ref(converting):
    program = """
        succeeds("migrate shop 0002"), insert(0), Product.stock.at(1).set(40)
        succeeds("migrate")
        assert stocks() == [40]
    """
    converting("").run(START + program)


def test_offline_conversion_needs_no_default(converting):
    assert "dref:" not in converting("").run(START + '        insert(5), succeeds("migrate")')


def test_copied_null_does_not_reset_the_ref(converting):
    program = """
        insert("NULL", 5), succeeds("migrate shop 0002"), Product.stock.at(1).set(40)
        sql("UPDATE shop_product SET `before` = NULL"), succeeds("migrate")
        assert stocks() == [40, 0]
    """
    converting("null=True, default=0").run(START + program)


def test_late_writes_that_are_not_kept_are_reported(converting):
    program = """
        insert(900), succeeds("migrate shop 0002")
        sql("UPDATE shop_product SET `before` = 950"), succeeds("migrate shop 0001")
        succeeds("migrate")
    """
    site = converting()
    rebuild = 'AddField("product", "size", models.IntegerField(default=1))'
    site.migration("shop.0003", "shop.0002", f"{rebuild}, {FINISH}", atomic=False)
    logged = site.run(START + program)
    assert "replaces a late write of 950" in logged
    if is_on_mysql():
        assert "rebuilt" not in logged
    else:
        assert "SQLite has rebuilt the table" in logged


def test_rows_that_the_base_manager_hides_are_converted(converting):
    head = f"""
class Hiding(models.Manager):
    use_in_migrations = True
    def get_queryset(self):
        return super().get_queryset().exclude(pk=1)
{MODEL}
    objects = Hiding()
    class Meta:
        base_manager_name = "objects"
"""
    program = """
        insert(900, 5), succeeds("migrate")
        assert stocks() == [900, 5]
        succeeds("migrate shop 0001")
        assert sql("SELECT `before` FROM shop_product") == [(900,), (5,)]
    """
    converting(head=head).run(START + program)


def test_backend_must_be_set_unless_the_table_is_empty(converting):
    site = converting()
    refused = """
        from django.core.exceptions import ImproperlyConfigured
        before = manage("showmigrations shop"), sql("SELECT * FROM shop_product")
        try:
            manage({!r})
        except ImproperlyConfigured as error:
            assert "DREF_BACKEND is not set" in str(error)
        assert (manage("showmigrations shop"), sql("SELECT * FROM shop_product")) == before
    """
    empty = '        succeeds("migrate"), succeeds("migrate shop 0001"), insert(900)'
    site.run(START + empty + refused.format("migrate"), DREF_BACKENDS=None)
    site.run(START + '        succeeds("migrate shop 0002")')
    site.run(START + refused.format("migrate"), DREF_BACKENDS=None)
    site.run(START + '        succeeds("migrate")')
    site.run(START + refused.format("migrate shop 0001"), DREF_BACKENDS=None)
    site.run(START + "        assert stocks() == [900]")


def test_column_that_was_restored_with_another_backend_does_not_overwrite_the_refs(converting):
    site = converting()
    site.run(START + '        insert(900), succeeds("migrate"), succeeds("migrate shop 0001"), succeeds("migrate")')
    site.run(START + '        succeeds("migrate shop 0001")', DREF_BACKENDS={"default": "memory"})
    program = """
        refused("migrate", "already has 900")
        assert stocks() == [900]
    """
    site.run(START + program)
