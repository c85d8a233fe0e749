"""A column becomes a ref field: `migrate` stops before a value is lost, and only then."""

import pytest
from django.core.management import CommandError
from django.core.management.sql import emit_pre_migrate_signal
from django.db import migrations
from django.db.migrations.state import ModelState, ProjectState

from dref_django.fields.operations import CopyToRefs
from tests.fields.conversions.conversion_steps import COLUMN, COPY, DROP, FINISH, REF, TOOLS
from tests.fields.shop.models import Magazine
from tests.fields.site import ModelSite


def announce(*operations, backwards=False):
    """As `migrate` does, while `readers` is still a column."""
    migration = migrations.Migration("0002_refs", "shop")
    migration.operations = list(operations)
    state = ProjectState()
    state.add_model(ModelState.from_model(Magazine))
    state.rename_field("shop", "magazine", "readers_before", "readers")
    emit_pre_migrate_signal(0, False, "default", apps=state.apps, plan=[(migration, backwards)])


@pytest.mark.trial
@pytest.mark.django_db
@pytest.mark.usefixtures("memory")
def test_only_a_plan_that_would_lose_values_is_refused():
    drop = migrations.RemoveField("magazine", "readers")
    announce(drop)
    Magazine.objects.create(readers_before=41, note_before="a")
    with pytest.raises(CommandError, match=r"shop\.0002_refs would drop the column magazine\.readers"):
        announce(drop)
    announce(drop, backwards=True)
    announce(migrations.RemoveField("magazine", "note_before"))
    announce(CopyToRefs("Magazine", "readers", "readers"), drop)


@pytest.fixture
def site(tmp_path, redis_server):
    """The models have the ref field, and the database has 41 in the column; so has `dump.db`."""
    made = ModelSite(tmp_path, redis_server.url)
    made.models(COLUMN)
    made.run('manage("makemigrations shop"), manage("migrate"), Article.objects.create(views=41)')
    made.copy_database("live.db", "dump.db")
    made.models(REF)
    return made


@pytest.mark.trial
def test_column_is_dropped_only_when_nothing_is_lost(site):
    site.models(REF.replace("Article", "Post").replace("views", "hits"))
    site.migration("shop.0002", "shop.0001_initial", 'RenameModel("Article", "Post")')
    site.migration("shop.0003", "shop.0002", 'RemoveField("post", "views"), RenameRefField("Post", "views", "hits")')
    program = """
        refused("migrate --noinput", 'CopyToRefs("post", "views", "views")', "rename the column first")
        for harmless in ("UPDATE shop_article SET views = 0", "DELETE FROM shop_article"):
            sql(harmless), succeeds("migrate"), succeeds("migrate shop 0001")
        sql("INSERT INTO shop_article VALUES (1, 41)"), Post.hits.at(1).increment()
        refused("migrate", "in the row 1")
        Post.hits.at(1).increment(41)  # copied by hand
        succeeds("migrate")
    """
    site.run(TOOLS + program)


@pytest.mark.trial
def test_migration_may_copy_the_values_by_itself(site):
    copy = 'RunPython(lambda *_: __import__("shop").models.Article.views.at(1).set(int(os.environ["COPIES"])))'
    site.migration("shop.0002", "shop.0001_initial", f"{copy}, {DROP}")
    program = """
        os.environ["COPIES"] = "0"
        refused("migrate", "would drop the column article.views")
        os.environ["COPIES"] = "41"
        succeeds("migrate")
    """
    site.run(TOOLS + program)


@pytest.mark.trial
def test_column_outlives_late_changes_and_a_lost_store(site):
    site.migration("shop.0002", "shop.0001_initial", COPY, atomic=False)
    site.migration("shop.0003", "shop.0002", DROP)
    program = """
        succeeds("migrate shop 0002"), sql("UPDATE shop_article SET views = 43")
        refused("migrate", "put FinishCopyToRefs")
    """
    site.run(TOOLS + program)
    site.migration("shop.0003", "shop.0002", f"{FINISH}, {DROP}", atomic=False)
    program = """
        refused("migrate", "last copy", "dref accept"), refused("migrate shop 0001", "last copy")
    """
    emptied = {"default": site.settings["DREF_BACKENDS"]["default"] | {"KEY_PREFIX": site.folder.name}}
    site.run(TOOLS + program, DREF_BACKENDS=emptied)
    site.run('manage("migrate"); assert Article.views.at(1).get() == 43')


@pytest.mark.trial
def test_a_copy_made_between_the_two_releases_is_migrated_on_an_empty_store(site):
    def on_copy(name, program, of="live.db", **store):
        site.copy_database(of, name)
        own = site.settings["DREF_BACKENDS"]["default"] | {"KEY_PREFIX": site.folder.name + name}
        site.run(
            TOOLS + "        " + program,
            DATABASES={"default": site.database(name)},
            DREF_BACKENDS={"default": store or own},
        )

    site.run('Counter("visits").increment()')  # from now on the database remembers its store
    site.copy_database("live.db", "older.db")
    site.migration("shop.0002", "shop.0001_initial", COPY, atomic=False)
    site.run('manage("migrate")')
    site.models(REF.replace("views", "hits"))
    site.migration("shop.0003", "shop.0002", f"{FINISH}, {DROP}", atomic=False)
    site.migration("shop.0004", "shop.0003", 'RenameRefField("Article", "views", "hits")')
    has = 'succeeds("migrate"); assert Article.hits.at(1).get() == %d'
    on_copy("ci", has % 41)
    on_copy("older", has % 41, of="older.db")

    site.run('django.db.connection.cursor().execute("UPDATE shop_article SET views = 43")')
    on_copy("review", 'refused("migrate", "dref accept"), succeeds("dref accept"); ' + has % 43)
    on_copy("laptop", has % 43, BACKEND="memory")
    back = 'succeeds("migrate shop 0001"); assert sql("SELECT views FROM shop_article") == [(43,)]'
    on_copy("back", 'succeeds("dref accept"), ' + back)
    site.run(TOOLS + '        Counter("shop.article.1.views").delete(), refused("migrate", "whose ref is missing")')


@pytest.mark.trial
def test_old_copy_follows_later_renames_and_overwrites_no_live_value(site):
    site.models(REF.replace("Article", "Post").replace("views", "hits"))
    seed = 'RunSQL("INSERT INTO shop_article (views) VALUES (7)", "")'
    site.migration("shop.0002", "shop.0001_initial", f"{seed}, {COPY}, {FINISH}, {DROP}", atomic=False)
    renames = 'RenameRefField("Article", "views", "hits"), RenameModel("Article", "Post")'
    site.migration("shop.0003", "shop.0002", renames)
    program = """
        succeeds("migrate")
        assert Post.hits.at(1).increment(900) == 941
        succeeds("migrate shop 0001")
        assert sql("SELECT views FROM shop_article") == [(941,), (7,)]
        sql("UPDATE shop_article SET views = views - 1"), succeeds("migrate")
        assert Post.hits.at(1).get() == 940
    """
    site.run(TOOLS + program)
    site.run(
        TOOLS + '        refused("migrate", "live.db", "dref adopt")', DATABASES={"default": site.database("dump.db")}
    )
    fresh = '        succeeds("migrate"); assert Post.hits.at(1).get() == 940'
    assert "nothing is copied" in site.run(TOOLS + fresh, DATABASES={"default": site.database("fresh.db")})
    own = {"default": site.settings["DREF_BACKENDS"]["default"] | {"KEY_PREFIX": site.folder.name}}
    site.run(TOOLS + fresh.replace("940", "7"), DATABASES={"default": site.database("laptop.db")}, DREF_BACKENDS=own)

    site.copy_database("dump.db", "live.db")
    site.run(TOOLS + '        refused("migrate", "already has 940", "keep=")')
    keeping = COPY.replace(")", ', keep="refs")')
    site.migration("shop.0002", "shop.0001_initial", f"{keeping}, {FINISH}, {DROP}", atomic=False)
    site.run(TOOLS + fresh)


@pytest.mark.trial
@pytest.mark.parametrize("model", ["Article", "Post"], ids=["plain", "renamed"])
def test_a_mirrored_column_is_dropped_only_when_the_refs_have_its_values(tmp_path, redis_server, model):
    site = ModelSite(tmp_path, redis_server.url)
    site.models(REF.replace("Field()", "Field(mirror=True)"))
    program = """
        manage("makemigrations shop"), manage("migrate")
        Article.objects.create().views.set(53), Article.objects.create().views.set(7), Article.objects.create()
        manage("dref mirror --once")
    """
    site.run(program)
    site.models(REF.replace("Article", model))
    rename = 'RenameModel("Article", "Post"), ' if model == "Post" else ""
    drop = f'RemoveField("{model}", "views_version"), RemoveField("{model}", "views_mirror")'
    site.migration("shop.0002", "shop.0001_initial", rename + drop)

    def on_empty_store(name, program):
        site.copy_database("live.db", name)
        own = site.settings["DREF_BACKENDS"]["default"] | {"KEY_PREFIX": tmp_path.name + name}
        site.run(TOOLS + program, DATABASES={"default": site.database(name)}, DREF_BACKENDS={"default": own})

    has_all = f"""
        succeeds("migrate")
        assert [row.views.get() for row in {model}.objects.order_by("pk")] == [53, 7, 0]
    """
    on_empty_store("laptop", has_all)
    counted_on = """
        Counter("shop.article.1.views").increment()
        refused("migrate", "dref accept"), succeeds("dref accept")
        refused("migrate", "last copy", "dref set shop.article.1.views 53 --new  # now 1")
        succeeds("dref set shop.article.1.views 53 --new")
    """
    on_empty_store("flushed", counted_on + has_all)
    lowered_on_purpose = f"""
        Counter("shop.article.1.views").set(2), Counter("shop.article.2.views").delete(), succeeds("migrate")
        assert [row.views.get() for row in {model}.objects.order_by("pk")] == [2, 0, 0]
    """
    site.run(TOOLS + lowered_on_purpose)
