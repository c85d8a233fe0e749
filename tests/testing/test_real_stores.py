"""However a project runs its tests, its real stores stay unchanged. Each run uses all durable backends at once."""

import psycopg
import pytest
from django.db import connections

from dref_django.backends import isolation
from tests.support.patience import PATIENCE

READS = "for each in sold.values(): each.peek()\nSTARTED = 0"
WRITES = READS + "\nfor each in started.values(): each.set(1)\nSTARTED = 1"
MIGRATION = """
from django.db import migrations
from shop.refs import *

class Migration(migrations.Migration):
    operations = [migrations.RunPython(lambda *_: [Counter("migrated", using=each).set(1) for each in sold])]
"""
TABLE = "CREATE TABLE shop_article (id serial PRIMARY KEY, views_mirror bigint, views_version bigint)"
MODELS = """
from django.db import models
from dref_django.fields import DRefCounterField

class Article(models.Model):
    id = models.AutoField(primary_key=True)
    views = DRefCounterField(mirror=True, using="redis")

def popular():
    return list(Article.objects.filter(views__gt=100).values_list("pk", flat=True))
"""
TABLE_MIGRATION = f"""
from django.db import migrations

class Migration(migrations.Migration):
    dependencies = [("shop", "0001_initial")]
    operations = [migrations.RunSQL({TABLE!r})]
"""
QUERY = "from shop.models import popular\npopular()"
QUERY_AT_IMPORT = "import sys\nfrom shop.models import *\nif 'pytest' not in sys.modules: popular()  # pytest blocks it"
FILTERS = """
from shop.models import Article, popular

class Filters:
    def test_filter(self):
        article = Article.objects.create()
        article.views.set(101)
        assert article.pk in popular()
        article.views.delete()
        assert article.pk not in popular()
        article.delete()
"""
TESTS = f"""
import atexit, unittest
from django import test
from django.db.transaction import atomic
from shop.refs import *

def setUpModule():
    for alias, counter in sold.items():
        counter.set(3)
        atexit.register(counter.delete)  # by then the test databases are gone

class Sells:
    def test_it(self):
        for alias, counter in sold.items():
            with lock("till", using=alias), counter.changes(timeout={PATIENCE}) as changes:
                assert next(changes).value == 3
                assert counter.increment() == next(changes).value == counter.peek() == 4
            BufferedCounter("views", flush_interval=3600, using=alias).increment()
        assert started["redis"].get() == started["raft"].get() == STARTED

    test_again = test_it

{FILTERS}
class Joins(Sells, Filters):
    def test_join(self):
        with self.assertRaises(ZeroDivisionError), atomic(), join_transaction():
            sold["default"].increment() / 0
        with atomic(), join_transaction():
            sold["default"].increment()
        assert sold["default"].get() == 4

class Plain(Sells, unittest.TestCase):
    def tearDown(self):
        setUpModule()

class Simple(Sells, test.SimpleTestCase): pass
"""
WITH_DATABASE = """
class Usual(Joins, test.TestCase): pass
class Transactional(Joins, test.TransactionTestCase): pass
class Live(Joins, test.LiveServerTestCase): pass
"""
WITH_BOTH = "class Both(Joins, test.TestCase): databases = '__all__'"
FUNCTION = "def test_function(): Sells().test_it()\n"
FIXTURES = """
def test_database(db): Sells().test_it()
def test_live(live_server): Sells().test_it()
"""
RUNNER = """
from django.test.runner import DiscoverRunner

class Plain(DiscoverRunner): pass

class Extending(DiscoverRunner):
    def setup_databases(self, **options):
        return super().setup_databases(**options)

class Existing(DiscoverRunner):
    def setup_databases(self, **options): return []

if __name__ == "__main__":
    import django
    django.setup()
    raise SystemExit(DiscoverRunner().run_tests([]))
"""
RUNS = {
    "no database": ("manage.py test", "fork", WRITES, ""),
    "one database": ("-m django test", "fork", WRITES, WITH_DATABASE),
    "both databases": ("manage.py test", "fork", READS, WITH_BOTH),
    "forked workers": ("manage.py test --parallel 2", "fork", WRITES, WITH_DATABASE),
    "spawned workers": ("manage.py test --parallel 2", "spawn", WRITES, WITH_DATABASE),
    "own runner, no database": ("manage.py test --testrunner runner.Plain", "fork", READS, ""),
    "own runner, one database": ("manage.py test --testrunner runner.Extending", "fork", READS, WITH_DATABASE),
    "pytest, no database": ("-m pytest", "", READS, FUNCTION),
    "pytest, one database": ("-m pytest", "", READS, FUNCTION + FIXTURES + WITH_DATABASE),
    "xdist": ("-m pytest -n 1", "", READS, FUNCTION + FIXTURES),
}
SLOW = [pytest.param(name, marks=pytest.mark.trial) for name in RUNS if name != "no database"]


@pytest.fixture
def columns(project, postgres_server, own_postgres_tables):
    """Gives the project a mirrored field, and a row in the site's database. Yields a function that reads the rows."""
    project.add("shop/models.py", MODELS)
    project.add("shop/migrations/0001_initial.py", MIGRATION)
    project.add("shop/migrations/0002_article.py", TABLE_MIGRATION)
    with psycopg.connect(postgres_server.url, dbname=own_postgres_tables, autocommit=True) as connection:
        connection.execute(TABLE)
        connection.execute("INSERT INTO shop_article VALUES (0, 900, 1)")
        yield lambda: connection.execute("SELECT * FROM shop_article").fetchall()


@pytest.mark.parametrize("name", ["no database", *SLOW])
def test_the_stores_are_unchanged(project, columns, name):
    command, workers, start_up, more_tests = RUNS[name]
    project.add("shop/refs.py", start_up)
    project.add("shop/refs.py", QUERY)
    project.add("shop/test_it.py", TESTS + more_tests)
    project.add("shop/test_it.py", QUERY_AT_IMPORT)
    project.add("runner.py", RUNNER)
    before = project.contents()
    done = project.run(command, WORKERS=workers)
    assert project.contents() == before
    assert columns() == [(0, 900, 1)]
    assert done.returncode == 0, done.stdout
    assert "Ran 0 tests" not in done.stdout
    assert "Traceback" not in done.stdout


@pytest.mark.trial
@pytest.mark.parametrize(
    ("command", "setting", "bases"),
    [
        pytest.param("manage.py test", "DREF_TEST_BACKEND = 'memory'", "test.TestCase", id="named test backend"),
        pytest.param("runner.py", "", "test.TestCase", id="own script"),
        pytest.param("manage.py test --testrunner runner.Existing", "", "test.TestCase", id="existing, rolled back"),
        pytest.param("manage.py test --testrunner runner.Existing", "", "unittest.TestCase", id="existing, committed"),
    ],
)
def test_other_suites_filter_without_changing_the_columns_of_the_site(project, columns, command, setting, bases):
    project.add("conf.py", setting)
    project.add("runner.py", RUNNER)
    project.add("shop/test_it.py", f"import unittest\nfrom django import test\n{QUERY}\n{FILTERS}")
    project.add("shop/test_it.py", f"class Tests(Filters, {bases}): pass")
    done = project.run(command)
    assert columns() == [(0, 900, 1)]
    assert done.returncode == 0, done.stdout
    assert "Ran 1 test" in done.stdout


@pytest.mark.trial
def test_value_of_the_tests_does_not_reach_the_sites_row_with_that_key(project, columns):
    write_and_query = f"from shop.models import Article\nArticle.views.at(0).set(5)\n{QUERY}"
    project.add("runner.py", RUNNER)
    project.add("shop/refs.py", write_and_query)
    project.add("shop/test_it.py", f"{write_and_query}\nimport unittest\nclass Plain(unittest.TestCase):")
    project.add("shop/test_it.py", "    def test_it(self): assert popular() == [0]")
    done = project.run("manage.py test --testrunner runner.Plain")
    assert columns() == [(0, 900, 1)]
    assert done.returncode == 0, done.stdout


@pytest.mark.trial
def test_start_up_needs_no_database_if_only_the_tests_use_postgres(project):
    project.add("conf.py", "DREF_BACKENDS = {'default': DREF_BACKENDS['redis']}\nDREF_TEST_BACKEND = 'postgres'")
    project.add("conf.py", "DATABASES['default']['NAME'] += '_missing'")
    project.add("shop/refs.py", "sold['default'].set(3)")
    project.add("shop/test_it.py", "from django import test\nfrom shop.refs import *\nclass Usual(test.TestCase):")
    project.add("shop/test_it.py", "    def test_it(self): assert sold['default'].increment() == 4")
    before = project.contents()
    done = project.run("manage.py test")
    assert done.returncode == 0, done.stdout
    assert "memory instead of DREF_TEST_BACKEND" in done.stdout
    assert project.contents() == before


@pytest.mark.trial
def test_start_up_starts_no_flusher(project, columns):
    project.add("shop/refs.py", "from dref_django.fields import start_mirrors\nstart_mirrors()")
    project.add("shop/refs.py", "import threading\nprint([each.name for each in threading.enumerate()])")
    done = project.run("manage.py test")
    assert "MainThread" in done.stdout
    assert "dref-mirror" not in done.stdout
    assert columns() == [(0, 900, 1)]


@pytest.mark.trial
@pytest.mark.usefixtures("columns")
def test_request_to_the_sites_application_starts_no_flusher(project):
    test = """
import threading
from django import test
from django.core.handlers.wsgi import WSGIHandler
from django.core.signals import request_started
class Usual(test.TransactionTestCase):
    def test_it(self):
        request_started.send(WSGIHandler)
        assert "dref-mirror" not in str(threading.enumerate())
"""
    project.add("shop/test_it.py", test)
    done = project.run("manage.py test")
    assert (done.returncode, "Ran 1 test" in done.stdout) == (0, True), done.stdout


@pytest.mark.parametrize(
    ("name", "is_temporary"), [("t.db", True), ("t_2.db", True), (":memory:", True), ("t_shop.db", False)]
)
def test_parallel_copies_of_a_database_file_are_temporary(name, is_temporary, monkeypatch):
    monkeypatch.setitem(connections.settings, "other", {"NAME": name, "TEST": {"NAME": "t.db"}})
    assert isolation.is_temporary("other") is is_temporary
