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
FILL = 'RunSQL("UPDATE shop_product SET `before` = 900")'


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


@pytest.mark.parametrize("options", ["", "db_default=models.functions.Abs(0)"])
def test_without_a_constant_default_both_migrations_warn(converting, options):
    site = converting(options)
    assert "no constant default" in site.run(START + '        insert(5), succeeds("migrate shop 0002")')
    program = """
        sql("UPDATE shop_product SET `before` = 6"), insert(0, 10, 3)
        Product.stock.at(2).set(40), Product.stock.at(4).set(3)
        succeeds("migrate")
        assert stocks() == [6, 0, 10, 3]
    """
    logged = site.run(START + program)
    assert "row 2 was 40" in logged
    assert "row 3 was 0" in logged
    assert logged.count("dref:") == 2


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


def test_backend_must_be_set_only_if_values_would_be_lost(converting):
    site = converting()
    program = """
        succeeds("migrate"), succeeds("migrate shop 0001")
        insert(0), succeeds("migrate"), succeeds("migrate shop 0001")
        insert(900), refused("migrate", "DREF_BACKEND is not set")
        assert sql("SELECT * FROM shop_product") == [(1, 0), (2, 900)]
    """
    site.run(START + program, DREF_BACKENDS=None)
    there_and_back = START + '        succeeds("migrate"), succeeds("migrate shop 0001")'
    assert "exist only in this process" in site.run(there_and_back, DREF_BACKENDS=None, DEBUG=True)
    assert "dref:" not in site.run(there_and_back, DREF_BACKENDS={"default": "memory"})
    site.run(START + '        succeeds("migrate shop 0002")')
    site.run(START + '        refused("migrate", "DREF_BACKEND is not set")', DREF_BACKENDS=None)


@pytest.mark.parametrize(
    "operations",
    [
        f"{FILL}, {COPY}",
        (
            f'{FILL}, RenameField("product", "before", "stock"), '
            'RunPython(lambda *_: __import__("shop").models.Product.stock.at(1).set(900)), '
            'RemoveField("product", "stock")'
        ),
    ],
    ids=["filled", "copied"],
)
def test_backend_must_be_set_for_a_column_that_the_migration_handles_itself(converting, operations):
    site = converting()
    site.migration("shop.0002", "shop.0001_initial", operations, atomic=False)
    site.migration("shop.0003", "shop.0002", "")
    site.run(START + '        insert(0), refused("migrate", "DREF_BACKEND is not set")', DREF_BACKENDS=None)


def test_column_that_was_restored_without_the_backend_does_not_overwrite_the_refs(converting):
    site = converting()
    site.run(START + '        insert(900), succeeds("migrate"), succeeds("migrate shop 0001"), succeeds("migrate")')
    site.run(START + '        succeeds("migrate shop 0001")', DREF_BACKENDS=None)
    program = """
        refused("migrate", "already has 900")
        assert stocks() == [900]
    """
    site.run(START + program)
