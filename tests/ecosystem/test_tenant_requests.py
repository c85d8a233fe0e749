"""Under uvicorn, a request that reuses another tenant's HTTP connection gets its own tenant's values, or an error."""

from textwrap import dedent

import pytest

from tests.ecosystem.tenant_site import BY_SCHEMA, tenant_site

START = """
import asyncio, threading
from asgiref.sync import sync_to_async
from customers.models import Domain
from django.db import connection
from tests.ecosystem.tenant_server import *

reset()
tenant_of(Domain, "globex")
"""


@pytest.fixture(scope="module")
def run(tmp_path_factory, redis_server, postgres_server):
    with tenant_site(tmp_path_factory.mktemp("site"), redis_server.url, postgres_server.url, BY_SCHEMA) as site:
        yield lambda program: site.run(START + dedent(program))


def test_view_changes_the_values_of_its_own_tenant(run):
    run("""
        assert (answer := after(increment)) == "5001 5001", answer
        assert (answer := after(increment, host="acme")) == "101 101", answer
    """)


def test_view_finds_its_tenant_if_the_middleware_makes_no_query(run):
    run("""
        assert (answer := after(increment, CACHING)) == "5001 5001", answer
        assert (answer := after(increment, CACHING + SYNC_ONLY)) == "5002 5002", answer
    """)


def test_sync_view_finds_its_tenant_on_a_loop_of_its_own(run):
    run("""
        answer = after(lambda request: asyncio.run(increment(request)))
        assert answer == "5001 5001", answer
    """)


def test_busy_thread_is_waited_for_only_once_and_not_at_all_after_a_query(run):
    run("""
        waits, wait = [], async_tenant.wait
        async_tenant.wait = lambda futures, timeout: waits.append(wait(futures, 0))

        async def beside_a_job(request):
            entered, done = threading.Event(), threading.Event()
            job = asyncio.create_task(sync_to_async(lambda: (entered.set(), done.wait(PATIENCE)))())
            await until(entered.is_set)
            response = await increment(request)
            done.set()
            await job
            return response

        assert (after(beside_a_job), len(waits)) == ("5001 5001", 0)
        assert (after(beside_a_job, CACHING), len(waits)) == ("error error", 1)
    """)


def test_refresh_is_still_one_after_the_earlier_request_has_ended(run):
    run("""
        from contextvars import copy_context
        from dref_django import is_refresh
        contexts = []

        async def view(request):
            contexts.append(copy_context())
            return HttpResponse(is_refresh())

        assert after(view, **{"DRef-Refresh": "1"}) == "True"
        assert not contexts[0].run(is_refresh)
        assert contexts[0].run(asyncio.run, increment(None)).text.startswith("error")
    """)


def test_tenant_is_unknown_if_python_has_renamed_the_threads_of_an_executor(run):
    run("""
        rename("ThreadPoolExecutor", "_threads")
        assert (answer := after(increment)) == "error error", answer
    """)


def test_tenant_is_unknown_if_asgiref_has_renamed_the_thread_of_async_to_sync(run):
    run("""
        from asgiref.sync import async_to_sync
        rename("CurrentThreadExecutor", "_work_thread")

        def for_acme(request):
            with closing(connection), schema_context("acme"):
                return async_to_sync(increment)(request)

        async def view(request):
            return await sync_to_async(for_acme, thread_sensitive=False)(request)

        from django.test import Client
        urlpatterns[:] = [path("", view)]
        with override_settings(ROOT_URLCONF="tests.ecosystem.tenant_server"):
            assert (answer := Client().get("/", headers={"host": "globex"}).text) == "error error", answer
    """)
