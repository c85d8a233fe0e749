"""A test's children of `multiprocessing` belong to the test run. Other programs that it starts do not."""

import pytest

pytestmark = pytest.mark.trial

WORK = """
import django

def sell():
    django.setup()
    from shop.refs import sold
    return [sold[alias].increment() for alias in ("redis", "default")]
"""
TESTS = """
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from django.test import SimpleTestCase
from shop.work import sell

class Children(SimpleTestCase):
    def test_pool(self):
        for method in ("forkserver", "spawn"):
            with ProcessPoolExecutor(1, get_context(method)) as pool:
                self.assertEqual(pool.submit(sell).result(), [1, 1])
"""
PROGRAM = """
from concurrent.futures import ProcessPoolExecutor
from shop.work import sell

if __name__ == "__main__":
    with ProcessPoolExecutor(1) as pool:
        print(pool.submit(sell).result())
"""
STARTING_A_PROGRAM = """
import subprocess, sys
from django.test import SimpleTestCase

class Programs(SimpleTestCase):
    def test_program(self):
        self.assertEqual(subprocess.check_output([sys.executable, "program.py"], text=True), "[501, 501]\\n")
"""


@pytest.mark.parametrize("command", ["manage.py test", "-m pytest shop/tests.py"])
def test_pool_leaves_the_sites_values_alone(project, command):
    project.add("shop/work.py", WORK)
    project.add("shop/tests.py", TESTS)
    before = project.contents()
    done = project.run(command)
    assert done.returncode == 0, done.stdout
    assert project.contents() == before


def test_pool_of_a_program_that_a_test_starts_uses_the_sites_values(project):
    project.add("shop/work.py", WORK)
    project.add("program.py", PROGRAM)
    project.add("shop/tests.py", STARTING_A_PROGRAM)
    done = project.run("manage.py test")
    assert done.returncode == 0, done.stdout
