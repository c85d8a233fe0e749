"""Late edits and tables are found, whatever differences their database ignores."""

import psycopg
import pytest

from tests.fields.site import ModelSite
from tests.releases.stores import conninfo, new_database

COPY = 'CopyToRefs("Tag", "col", "name")'
FINISH = 'FinishCopyToRefs("Tag", "col", "name")'
DROP = 'RemoveField("Tag", "col")'
TOOLS = """
        def sql(text, *parameters):
            django.db.connection.cursor().execute(text.format(table=Tag._meta.db_table), parameters)
        def succeeds(line):
            assert "FAILED" not in (printed := manage(line)), printed
        def insert(*values):
            for value in values:
                sql("INSERT INTO {table} (col) VALUES (%s)", value)
        def write(*values):
            for pk, value in enumerate(values, 1):
                sql("UPDATE {table} SET col = %s WHERE id = %s", value, pk)
        def names():
            return [tag.name.get() for tag in Tag.objects.order_by("pk")]
"""
ANY_CASE = "CREATE COLLATION any_case (provider = icu, locale = 'und-u-ks-level1', deterministic = false)"
TEXT = "TextField(default='')"


def on_sqlite(*values, name):
    return pytest.param("default", *values, id=name, marks=pytest.mark.not_mysql("about SQLite"))


def on_postgresql(*values, name):
    return pytest.param("postgresql", *values, id=name)


def on_mysql(*values, name):
    return pytest.param("default", *values, id=name, marks=pytest.mark.only_mysql)


@pytest.fixture
def site(request, tmp_path, redis_server):
    """A site on the kind of database that `default` is, unless the test asks for PostgreSQL."""
    site = ModelSite(tmp_path, redis_server.url)
    if getattr(request, "param", "default") == "default":
        yield site
        return
    with new_database(request.getfixturevalue("postgres_server").url) as database:
        site.settings["DATABASES"] = {"default": database}
        yield site


def create_any_case(site):
    """Creates the collation `any_case` in the site's PostgreSQL database."""
    with psycopg.connect(conninfo(site.settings["DATABASES"]["default"])) as connection:
        try:
            connection.execute(ANY_CASE)
        except psycopg.errors.FeatureNotSupported:
            pytest.skip("this server was built without ICU")


def declare(site, field, table="shop_tag"):
    site.models(f"class Tag(models.Model):\n    {field}\n    class Meta: db_table = {table!r}")


def plan_conversion(site, column, ref="DRefField(default='')", alteration="", last_step=f"{FINISH}, {DROP}"):
    """Creates the table, and the migrations 0002 and 0003. `alteration` changes the column behind Django's back."""
    declare(site, f"col = models.{column}")
    site.run(TOOLS + '        succeeds("makemigrations shop"), succeeds("migrate")')
    if alteration:
        site.run(TOOLS + f"        sql({alteration!r})")
    declare(site, f"name = {ref}")
    site.migration("shop.0002", "shop.0001_initial", COPY, atomic=False)
    site.migration("shop.0003", "shop.0002", last_step, atomic=False)


@pytest.mark.parametrize(
    ("site", "column", "alteration"),
    [
        on_sqlite("TextField(default='', db_collation='NOCASE')", "", name="NOCASE"),
        on_sqlite("TextField(default='', db_collation='RTRIM')", "", name="RTRIM"),
        on_postgresql("TextField(default='', db_collation='any_case')", "", name="db_collation"),
        on_postgresql(TEXT, "ALTER TABLE {table} ALTER col TYPE text COLLATE any_case", name="undeclared collation"),
        on_mysql("CharField(max_length=9, default='')", "", name="the server's collation"),
        on_mysql("FilePathField(default='')", "", name="not a CharField"),
        on_mysql(TEXT, "ALTER TABLE {table} MODIFY col text COLLATE utf8mb4_unicode_ci", name="not the table's"),
    ],
    indirect=["site"],
)
def test_late_edit_reaches_the_ref_though_the_collation_ignores_it(site, column, alteration):
    if "any_case" in column + alteration:
        create_any_case(site)
    plan_conversion(site, column, alteration=alteration)
    program = """
        insert("acme", "cafe", "tea", "🍵", "kept"), succeeds("migrate shop 0002")
        write("ACME", "café", "tea ", "☕"), insert(" ")
        Tag.name.at(5).set("newer")
        succeeds("migrate")
        assert names() == ["ACME", "café", "tea ", "☕", "newer", " "], names()
    """
    site.run(TOOLS + program)


@pytest.mark.parametrize(
    ("site", "alteration"),
    [
        on_postgresql("ALTER TABLE {table} ALTER col TYPE char(9)", name="padded"),
        on_mysql("ALTER TABLE {table} MODIFY col char(9) CHARACTER SET latin1", name="padded latin1"),
    ],
    indirect=["site"],
)
def test_legacy_column_that_has_not_changed_leaves_the_ref_alone(site, alteration):
    plan_conversion(site, "CharField(max_length=9, default='')", alteration=alteration)
    program = """
        insert("café"), succeeds("migrate shop 0002"), Tag.name.at(1).set("newer"), succeeds("migrate")
        assert names() == ["newer"]
    """
    site.run(TOOLS + program)


@pytest.mark.mysql
def test_late_edit_from_or_to_null_reaches_the_ref(site):
    plan_conversion(site, "TextField(null=True, default='none')", ref="DRefField(default='none')")
    program = """
        insert("a", None, None), succeeds("migrate shop 0002")
        write(None, "b"), Tag.name.at(3).set("newer"), succeeds("migrate")
        assert names() == ["none", "b", "newer"], names()
    """
    site.run(TOOLS + program)


@pytest.mark.mysql
def test_late_edit_inside_json_reaches_the_ref(site):
    plan_conversion(site, "JSONField(default=dict)", ref="DRefField(default=dict)")
    program = """
        insert('{"a": "acme"}', '"acme"', '{"a": "kept"}'), succeeds("migrate shop 0002")
        write('{"a": "ACME"}', '"ACME"'), Tag.name.at(3).set({"a": "newer"}), succeeds("migrate")
        assert names() == [{"a": "ACME"}, "ACME", {"a": "newer"}], names()
    """
    site.run(TOOLS + program)


@pytest.mark.parametrize(
    ("site", "column"),
    [on_sqlite("TextField(default='', db_collation='NOCASE')", name="NOCASE"), on_mysql(TEXT, name="MySQL")],
    indirect=["site"],
)
def test_column_with_an_uncopied_change_of_case_is_not_dropped(site, column):
    plan_conversion(site, column, last_step=DROP)
    program = """
        insert("acme"), succeeds("migrate shop 0002"), write("ACME")
        assert "was changed after CopyToRefs" in manage("migrate")
    """
    site.run(TOOLS + program)


@pytest.mark.mysql
@pytest.mark.parametrize(("created_as", "table"), [("Tags", "Tags"), ("Tags", "tags"), ("tags", "Tags")])
class TestTableWithACapitalLetter:
    """SQLite doesn't rename a table for its case alone, and MySQL may list all names in lower case."""

    def create(self, site, field, created_as, table):
        declare(site, field, created_as)
        site.run(TOOLS + '        succeeds("makemigrations shop")')
        declare(site, field, table)
        site.migration("shop.0002", "shop.0001_initial", f'AlterModelTable("Tag", {table!r})')

    def test_keeps_the_late_writes_of_a_conversion(self, site, created_as, table):
        self.create(site, "col = models.IntegerField(default=0)", created_as, table)
        declare(site, "name = DRefCounterField()", table)
        site.migration("shop.0003", "shop.0002", COPY, atomic=False)
        site.migration("shop.0004", "shop.0003", f"{FINISH}, {DROP}", atomic=False)
        program = """
        succeeds("migrate dref_django"), succeeds("migrate shop 0002"), insert(5)
        succeeds("migrate shop 0003"), write(7), succeeds("migrate")
        assert names() == [7]
        """
        site.run(TOOLS + program)

    def test_gets_its_mirrored_column_and_is_pruned(self, site, created_as, table):
        self.create(site, "score = DRefCounterField(mirror=True)", created_as, table)
        program = """
        succeeds("migrate")
        kept, gone = Tag.objects.create(score=7), Tag.objects.create(score=8)
        kept.score.increment(), succeeds("dref mirror --once")
        assert Tag.objects.get(pk=kept.pk).score_mirror == 8
        sql("DELETE FROM {table} WHERE id = %s", gone.pk), succeeds("dref prune --delete --older-than 0")
        assert [kept.score.get(), gone.score.get()] == [8, 0]
        """
        site.run(TOOLS + program)
