"""However a project runs its tests, its real stores stay unchanged. Each run uses all durable backends at once."""

import pytest

from tests.support.patience import PATIENCE

READS = "for each in sold.values(): each.peek()\nSTARTED = 0"
WRITES = READS + "\nfor each in started.values(): each.set(1)\nSTARTED = 1"
MIGRATION = """
from django.db import migrations
from shop.refs import *

class Migration(migrations.Migration):
    operations = [migrations.RunPython(lambda *_: [Counter("migrated", using=each).set(1) for each in sold])]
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

class Joins(Sells):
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


@pytest.mark.parametrize("name", ["no database", *SLOW])
def test_the_stores_are_unchanged(project, name):
    command, workers, start_up, more_tests = RUNS[name]
    project.add("shop/refs.py", start_up)
    project.add("shop/migrations/0001_initial.py", MIGRATION)
    project.add("shop/test_it.py", TESTS + more_tests)
    project.add("runner.py", RUNNER)
    before = project.contents()
    done = project.run(command, WORKERS=workers)
    assert project.contents() == before
    assert done.returncode == 0, done.stdout
    assert "Ran 0 tests" not in done.stdout
    assert "real values" not in done.stdout
    assert "Traceback" not in done.stdout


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
