"""An error that we would only log is raised if SQLite or MySQL has ended the caller's transaction because of it.

Both go on to commit the statements that follow, so half of an `atomic()` block would be saved.
"""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest
from django.contrib.auth.models import User
from django.db import OperationalError, connection, transaction
from django.template import Context, Template

from dref_django import DRef, Flag
from dref_django.refs.history import acting
from dref_django.rollouts.audience import unknown_groups
from tests.fields.shop.models import Author
from tests.support.on_mysql import server_cursor
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

pytestmark = pytest.mark.usefixtures("memory")


def execute(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone()


def change_price(author):
    price = DRef("price", default=0, history=5)
    with acting(author):
        price.set(1)


def between_two_rows(job):
    with transaction.atomic():
        Author.objects.create(name="first")
        job()
        Author.objects.create(name="second")


@pytest.fixture
def beta():
    flag = Flag("beta")
    flag.roll_out(groups=["testers"])
    return flag


@pytest.fixture
def user():
    return User.objects.create(username="user")


def fill_disk():
    (limit,) = execute("PRAGMA max_page_count")
    execute("PRAGMA max_page_count = 1")  # it is raised to the current size
    try:
        execute("INSERT INTO django_session VALUES ('key', zeroblob(20000000), '2000-01-01')")
    finally:
        execute(f"PRAGMA max_page_count = {limit}")


def interrupt_write():
    connection.connection.set_progress_handler(lambda: True, 1)
    try:
        execute("DELETE FROM shop_author WHERE name = 'nobody'")
    finally:
        connection.connection.set_progress_handler(None, 1)


def read_missing_table():
    execute("SELECT 1 FROM missing")


@pytest.mark.not_mysql("about SQLite")
@pytest.mark.django_db(transaction=True)
class TestSQLite:
    @pytest.mark.parametrize("author", [fill_disk, interrupt_write])
    def test_ended_transaction_raises(self, author):
        with pytest.raises(OperationalError, match=r"full|interrupted"):
            between_two_rows(lambda: change_price(author))
        assert not Author.objects.exists()

    def test_attributes_of_a_visitor(self, settings, user):
        settings.DREF_VISITOR_ATTRIBUTES = lambda request: fill_disk()
        flag = Flag("local")
        flag.roll_out(where={"country": "de"})
        with pytest.raises(OperationalError, match="full"):
            between_two_rows(lambda: flag.on(user))
        assert not Author.objects.exists()

    def test_with_autocommit_off(self):
        transaction.set_autocommit(False)
        try:
            change_price(read_missing_table)  # no transaction has begun yet
            Author.objects.create()
            with pytest.raises(OperationalError, match="full"):
                change_price(fill_disk)
        finally:
            transaction.rollback()
            transaction.set_autocommit(True)

    def test_error_page_is_shown(self, beta, user):
        with transaction.atomic():
            with suppress(OperationalError):
                fill_disk()
            assert not connection.connection.in_transaction
            assert not beta.on(user)
            change_price(lambda: User.objects.get(username="nobody").username)


@pytest.mark.mysql
@pytest.mark.django_db(transaction=True)
def test_error_that_ends_only_its_statement_is_not_raised():
    between_two_rows(lambda: change_price(read_missing_table))
    assert Author.objects.count() == 2


@pytest.mark.django_db
def test_in_a_test_case_only_the_tested_transaction_counts():
    def author():
        with transaction.atomic(savepoint=False):
            raise LookupError

    with pytest.raises(LookupError), transaction.atomic():
        change_price(author)
    change_price(author)  # in production, this caller has no transaction


@contextmanager
def other_session():
    with server_cursor() as cursor:
        cursor.execute(f"USE `{connection.settings_dict['NAME']}`")
        yield cursor


def is_waiting_for_table():
    with server_cursor() as cursor:
        return cursor.execute("SELECT 1 FROM information_schema.processlist WHERE state LIKE 'Waiting for table%'")


def deadlocked(job):
    """Runs `job` between two writes, while a migration holds the table of groups and waits for the written table."""

    def migrate():
        with other_session() as cursor:
            cursor.execute("LOCK TABLES auth_group WRITE, shop_author WRITE")

    def run():
        pool.submit(migrate)
        wait_until(is_waiting_for_table, "the migration", PATIENCE)
        job()

    with ThreadPoolExecutor(1) as pool:
        between_two_rows(run)


@pytest.mark.only_mysql
@pytest.mark.django_db(transaction=True)
class TestMySQL:
    def test_deadlock_of_a_flag(self, beta, user):
        with pytest.raises(OperationalError, match="Deadlock"):
            deadlocked(lambda: beta.on(user))
        assert not Author.objects.exists()

    def test_deadlock_of_an_author(self, user):
        with pytest.raises(OperationalError, match="Deadlock"):
            deadlocked(lambda: change_price(user.groups.count))
        assert not Author.objects.exists()

    def test_deadlock_in_a_savepoint(self, beta):
        with pytest.raises(OperationalError, match="Deadlock"):
            deadlocked(lambda: unknown_groups(beta.rollout.get()))
        assert not Author.objects.exists()

    def test_deadlock_that_a_template_swallows_commits_no_half(self, beta, user):
        page = Template("{% if user and is_on %}on{% endif %}")
        context = Context({"user": user, "is_on": lambda: beta.on(user)})
        with pytest.raises(transaction.TransactionManagementError):
            deadlocked(lambda: page.render(context))
        assert not Author.objects.exists()

    def test_lock_timeout_ends_only_its_statement(self, beta, user):
        execute("SET lock_wait_timeout = 1")
        try:
            with other_session() as cursor:
                cursor.execute("LOCK TABLES auth_group WRITE")
                between_two_rows(lambda: beta.on(user))
        finally:
            execute("SET lock_wait_timeout = DEFAULT")
        assert Author.objects.count() == 2
