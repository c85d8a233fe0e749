"""Promises of SECURITY.md about live columns. tests/ecosystem has them with the real django-tenants."""

from dref_django.backends import scopes
from dref_django.live.access import watch_check
from tests.live.client import Client


async def test_page_may_watch_only_the_rows_of_its_own_tenants_schema(database, monkeypatch):
    async def in_acme(alias):
        return "acme"

    monkeypatch.setattr(scopes.current, "of_queries", in_acme)
    own, *others = [f"dref.column:{place}/desk.ticket.1.stock" for place in ("desk@acme", "desk@other", "desk")]
    assert await watch_check._closed_columns([own]) == set()
    async with Client() as client:
        await client.expect("hello")
        for name in others:
            await client.say("watch", names=[name])
            await client.expect("error", code="forbidden", names=[name])
            await client.expect("watching", names=[])
