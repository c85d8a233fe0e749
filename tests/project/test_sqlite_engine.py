"""The tests' database in memory makes a thread wait for another's lock, as a database in a file does."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from django.contrib.auth.models import User
from django.db import connection, transaction

from tests.support.patience import PATIENCE
from tests.support.processes import wait_until


@pytest.mark.django_db(transaction=True)
@pytest.mark.not_mysql("about SQLite")
def test_query_waits_for_the_transaction_of_another_thread():
    attempts = []

    def count_users():
        connection.ensure_connection()
        connection.connection.set_trace_callback(attempts.append)
        try:
            return User.objects.count()
        finally:
            connection.close()

    with ThreadPoolExecutor(1) as pool:
        with transaction.atomic():
            User.objects.create(username="ada")
            counted = pool.submit(count_users)
            wait_until(lambda: len(attempts) > 1 or counted.done(), "a second attempt", PATIENCE)
        assert counted.result() == 1
