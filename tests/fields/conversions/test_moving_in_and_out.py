"""A project installs the app, converts columns, and leaves again with all its values."""

import re
import socket
import textwrap

import pytest

from tests.fields.conversions.conversion_steps import COLUMN, COPY, DROP, FINISH, REF
from tests.fields.conversions.removal import add_the_pages_function, convert_by_the_page
from tests.fields.site import ModelSite
from tests.releases.stores import new_database
from tests.support.patience import PATIENCE

pytestmark = pytest.mark.trial

TOOLS = """
def sql(text):
    with django.db.connection.cursor() as cursor:
        cursor.execute(text)
        return list(cursor.fetchall()) if cursor.description else None
def succeeds(command, **options):
    assert "FAILED" not in (said := manage(command, **options)), said
    return said
"""
SET_FLAG = 'RunPython(lambda *_: __import__("dref_django").Flag("open").set(True))'


def run(site, program, **settings):
    return site.run(TOOLS + textwrap.dedent(program), **settings)


@pytest.fixture
def site(tmp_path, redis_server):
    return ModelSite(tmp_path, redis_server.url)


@pytest.fixture
def on_postgres(site, postgres_server):
    with new_database(postgres_server.url) as database:
        site.settings["DATABASES"] = {"default": database}
        site.settings["DREF_BACKENDS"] = {"default": {"BACKEND": "postgres", "TIMEOUT": PATIENCE}}
        yield site


@pytest.mark.parametrize("app", ["blog", "shop"], ids=["before ours", "after ours"])
def test_one_migrate_installs_the_app_and_converts_a_column(on_postgres, app):
    site = on_postgres
    site.models(COLUMN, app)
    first = f'manage("makemigrations {app}"), succeeds("migrate"), Article.objects.create(views=41)'
    run(site, first, INSTALLED_APPS=[app])
    site.models(REF, app)
    site.migration(f"{app}.0002", f"{app}.0001_initial", f"{COPY}, {FINISH}, {DROP}", atomic=False)
    program = """
        manage("migrate --plan"), manage("migrate --check"), succeeds("sqlmigrate dref_django 0001")
        assert sql("SELECT to_regclass('dref_entry')") == [(None,)]
        succeeds("migrate")
        assert Article.objects.get().views.get() == 41
    """
    run(site, program)


def test_data_migration_sets_a_flag_in_a_new_database_after_earlier_ones_have_made_the_schema(on_postgres):
    site = on_postgres
    site.settings["DATABASES"]["default"]["OPTIONS"] = {"options": "-c search_path=own,public"}
    site.models(COLUMN, "blog")
    run(site, 'manage("makemigrations blog")')
    site.migration("blog.0002", "blog.0001_initial", 'RunSQL("CREATE SCHEMA own")')
    site.migration("blog.0003", "blog.0002", SET_FLAG)
    program = """
        from django.test.utils import setup_databases, setup_test_environment, teardown_databases
        from dref_django import Flag
        succeeds("migrate")
        assert Flag("open").get()
        assert sql("SELECT schemaname FROM pg_tables WHERE tablename = 'dref_entry'") == [("own",)]
        Flag("open").set(False)
        setup_test_environment()
        made = setup_databases(0, False)
        try:
            assert Flag("open").get()
        finally:
            teardown_databases(made, 0)
    """
    run(site, program)


def test_reversal_that_cannot_finish_changes_nothing(on_postgres):
    site = on_postgres
    positive = COLUMN.replace("IntegerField", "PositiveIntegerField")
    site.models(positive)
    run(site, 'manage("makemigrations shop"), succeeds("migrate"), Article.objects.create(views=41)')
    site.models(REF)
    site.migration("shop.0002", "shop.0001_initial", f"{COPY}, {FINISH}, {DROP}", atomic=False)
    site.migration("shop.0003", "shop.0002", 'AddField("article", "later", models.IntegerField(null=True))')
    run(site, 'succeeds("migrate"), Article.views.at(1).decrement(50)')
    refused = """
        before = manage("showmigrations shop"), sql("SELECT * FROM shop_article")
        assert {!r} in (said := manage("migrate shop 0001")), said
        assert (manage("showmigrations shop"), sql("SELECT * FROM shop_article")) == before
    """
    site.models(positive)
    faked = '    succeeds("migrate shop 0001 --fake"), succeeds("migrate --fake")'
    run(site, refused.format("shop.article.views must still be a ref field") + faked)
    site.models(REF)
    program = """
        Article.views.at(1).set(48), succeeds("migrate shop 0001")
        assert sql("SELECT views FROM shop_article") == [(48,)]
    """
    run(site, refused.format("the value -9 of shop.Article.views in the row 1 does not fit") + program)


def test_rollback_into_squashed_migrations_checks_the_values_and_copies_them_back(on_postgres):
    site = on_postgres
    site.models(COLUMN.replace("IntegerField", "PositiveIntegerField"))
    run(site, 'manage("makemigrations shop"), succeeds("migrate"), Article.objects.create(views=41)')
    site.models(REF)
    site.migration("shop.0002", "shop.0001_initial", COPY, atomic=False)
    site.migration("shop.0003", "shop.0002", f"{FINISH}, {DROP}", atomic=False)
    run(site, 'succeeds("migrate"), succeeds("squashmigrations shop 0003 --noinput")')
    program = """
        succeeds("migrate"), Article.views.at(1).decrement(50)
        assert "the value -9 of shop.Article.views in the row 1 does not fit" in manage("migrate shop 0002")
        assert sql("SELECT * FROM shop_article") == [(1,)]
        Article.views.at(1).set(48), succeeds("migrate shop 0002")
        assert sql("SELECT views FROM shop_article") == [(48,)]
    """
    run(site, program)


@pytest.mark.parametrize("mirror", [False, True], ids=["plain", "mirrored"])
@pytest.mark.parametrize("backend", ["redis", "postgres", "raft"])
def test_the_page_takes_all_values_along(request, site, backend, mirror):
    if backend == "postgres":
        request.getfixturevalue("on_postgres")
    elif backend == "raft":
        options = {"DATA_DIR": str(site.folder / "raft")}
        site.settings["DREF_BACKENDS"] = {"default": {"BACKEND": "raft", "TIMEOUT": PATIENCE, "OPTIONS": options}}
    files = site.folder / "shop" / "migrations"
    site.models(COLUMN)
    run(site, 'manage("makemigrations shop"), succeeds("migrate"), Article.objects.create(views=41)')

    site.models(REF.replace("()", f"(mirror={mirror})"))
    site.migration("shop.0002_ref", "shop.0001_initial", f"{COPY}, {FINISH}, {DROP}", atomic=False)
    program = """
        succeeds("makemigrations shop"), succeeds("migrate")
        Article.views.at(1).increment(), Article.objects.create(), Article.objects.create().views.set(-7)
    """
    run(site, program)

    (site.folder / "shop" / "models.py").write_text(f"from django.db import models\n{COLUMN}")
    run(site, 'succeeds("makemigrations shop --name column --noinput")')
    add_the_pages_function(site)
    run(site, 'assert "was a ref field" not in succeeds("migrate")')

    old = files / "0002_ref.py"
    old.write_text(re.sub(r"from dref_django.*|\w*CopyToRefs\(.*?\), ", "", old.read_text()))
    run(site, 'assert "shop.article.views" not in succeeds("migrate dref_django zero")')

    without_package = """
        for name in [name for name in sys.modules if name.startswith("dref_django")]:
            sys.modules[name] = None
        assert list(Article.objects.order_by("pk").values_list("views", flat=True)) == [42, 0, -7]
        assert not [table for table in django.db.connection.introspection.table_names() if "dref" in table]
        succeeds("makemigrations --check")
        django.db.connection.close()
        django.db.connection.creation.destroy_test_db(django.db.connection.creation.create_test_db(0), 0)
    """
    run(site, without_package, INSTALLED_APPS=["shop"])


@pytest.mark.parametrize("migrated_as", ["eu", "eu_owner"], ids=["own alias", "second alias"])
def test_each_database_keeps_its_own_values(site, migrated_as):
    site.settings["DATABASES"] |= {"eu": site.database("eu.db"), "eu_owner": site.database("eu.db")}
    site.models(REF)
    fill = """
        succeeds("makemigrations shop"), succeeds("migrate"), succeeds("migrate --database eu")
        for alias, views in [("default", 500), ("eu", 7), ("eu", 9)]:
            Article.objects.using(alias).create().views.increment(views)
    """
    run(site, fill)
    convert_by_the_page(site)
    program = f"""
        succeeds("migrate"), succeeds("migrate --database {migrated_as}")
        views = Article.objects.order_by("pk").values_list("views", flat=True)
        found = [list(views.using(alias)) for alias in ("default", "eu")]
        assert found == [[500], [7, 9]], found
    """
    run(site, program)


ARTICLES_IN_EU = """
class Router:
    def db_for_write(self, model, **hints):
        return "eu" if model._meta.model_name == "article" else None
    db_for_read = db_for_write
    def allow_migrate(self, db, app_label, model_name=None, **hints):
        return (db == "eu") == (model_name == "article")
"""


def test_values_are_copied_where_a_router_puts_the_model(site):
    (site.folder / "shop" / "routers.py").write_text(ARTICLES_IN_EU)
    site.settings["DATABASES"]["eu"] = site.database("eu.db")
    site.settings["DATABASE_ROUTERS"] = ["shop.routers.Router"]
    migrate = 'succeeds("migrate"), succeeds("migrate --database eu")'
    site.models(REF)
    run(site, f'succeeds("makemigrations shop"), {migrate}, Article.objects.create().views.set(7)')
    convert_by_the_page(site)
    run(site, f"{migrate}; assert Article.objects.get().views == 7")


def test_obvious_way_out_stops_without_asking_the_backend(site):
    site.models(REF.replace("()", '(name="seen:{pk}")'))
    run(site, 'manage("makemigrations shop"), succeeds("migrate"), Article.objects.create().views.set(7)')
    site.models(COLUMN.replace("Article", "Post") + "\n    other = models.IntegerField(default=0)")
    site.migration("shop.0002", "shop.0001_initial", 'RenameModel("Article", "Post")')
    program = """
        succeeds("makemigrations shop")
        said = manage("migrate")
        assert said.count("was a ref field") == 1 and "Applying" not in said, said
        assert "FAILED shop.article.views was a ref field" in said and 'RemoveRefField("post", "views")' in said, said
    """
    with socket.create_server(("127.0.0.1", 0)) as silent:
        backend = {"BACKEND": "redis", "OPTIONS": {"URL": f"redis://127.0.0.1:{silent.getsockname()[1]}"}}
        assert run(site, program, DREF_BACKENDS={"default": backend}) == ""
        silent.setblocking(False)
        with pytest.raises(BlockingIOError):
            silent.accept()
    (made,) = (site.folder / "shop" / "migrations").glob("0003*.py")
    site.migration("shop.0004", f"shop.{made.stem}", 'RemoveRefField("post", "views")')
    run(site, 'succeeds("migrate"); assert Post.objects.get().views == 0')


def test_dropping_the_tables_warns_and_asks_in_a_terminal(on_postgres):
    on_postgres.models(REF)
    program = """
        manage("makemigrations shop"), succeeds("migrate"), Article.objects.create().views.set(7)
        keyboard, terminal = os.openpty()
        stdin, sys.stdin = sys.stdin, open(terminal)
        os.write(keyboard, b"no\\n")
        said = manage("migrate dref_django zero")
        assert "shop.article.views" in said and "deletes all values" in said and "FAILED Cancelled" in said, said
        assert Article.views.at(1).get() == 7 and "[ ]" not in manage("showmigrations")
        assert "deletes all values" in succeeds("migrate dref_django zero --noinput")
        sys.stdin = stdin
    """
    run(on_postgres, program)


def test_migrate_sends_no_signal_for_its_record_of_the_fields(site):
    program = """
        senders = set()
        def audit(sender, **_):
            senders.add(sender._meta.app_label)
        signals = django.db.models.signals
        signals.post_save.connect(audit), signals.post_delete.connect(audit)
        manage("makemigrations shop"), succeeds("migrate")
        assert senders == {"migrations"}, senders
        assert sql("SELECT key_prefix FROM dref_django_store WHERE alias = '#field'") == %r
    """
    site.models(REF)
    run(site, program % [("shop.article.views",)])
    site.models(COLUMN)
    operations = 'AddField("article", "views", models.IntegerField(default=0)), RunPython(RunPython.noop)'
    site.migration("shop.0002", "shop.0001_initial", operations)
    run(site, program.replace('manage("makemigrations shop"), ', "") % [])
