"""Another site on the same server breaks nothing, and causes no false report of data loss."""

from contextlib import ExitStack

import psycopg
import pytest

from tests.releases.stores import conninfo, new_database

from .site import GuardedSite

pytestmark = pytest.mark.trial

HISTORY = "from dref_django import DRef", "banner = DRef('banner', '', history=5)", "banner.set('Sale')", "banner.get()"


@pytest.fixture
def schemas(tmp_path, postgres_server):
    """Two sites on the postgres backend: one in `public`, and one in `shop`, whose search path ends in `public`."""
    with new_database(postgres_server.url) as database, ExitStack() as stack:
        with psycopg.connect(conninfo(database)) as connection:
            connection.execute("CREATE SCHEMA shop")
        sites = []
        for name, path in {"public": "public", "shop": "shop,public"}.items():
            (tmp_path / name).mkdir()
            site = stack.enter_context(GuardedSite(tmp_path / name))
            site.settings["INSTALLED_APPS"].append("django.contrib.contenttypes")
            site.settings["DATABASES"] = {"default": {**database, "OPTIONS": {"options": f"-c search_path={path}"}}}
            site.use("postgres", {})
            sites.append(site)
        yield sites


def test_site_works_and_notices_a_loss_after_another_has_migrated_public(schemas):
    public, shop = schemas
    shop.running().end()
    public.running().end()
    assert shop.once(*HISTORY) == "Sale"
    assert shop.once("views.increment(), reasons()") == [42, ""]
    assert shop.once("connection.cursor().execute('TRUNCATE dref_entry')", "is_lost()")


def test_later_site_ignores_the_record_of_the_store_in_public(schemas):
    public, shop = schemas
    shop.once("manage('migrate', 'contenttypes')")  # so it has its own table of migrations
    public.running().end()
    assert shop.once("manage('migrate')", "views.increment(), reasons()") == [1, ""]
    assert shop.once(*HISTORY) == "Sale"
    assert shop.once("manage('dref', 'accept')", "reasons()") == ""
    assert public.once("views.get(), reasons()") == [41, ""]


def test_later_site_with_its_own_redis_ignores_the_record_in_public(schemas, server):
    public, shop = schemas
    for number, site in enumerate(schemas):
        site.settings["SILENCED_SYSTEM_CHECKS"] = []
        site.use("redis", {"URL": server.url.removesuffix("0") + str(number)})
    shop.once("manage('migrate', 'contenttypes')")
    public.running().end()
    assert shop.once("manage('migrate')", "views.increment(), reasons()") == [1, ""]
    assert shop.once("manage('dref', 'accept')", "reasons()") == ""
    assert public.once("views.get(), reasons()") == [41, ""]


def copy(source, target, option):
    return f"manage('dref', 'copy', '--from', {source!r}, '--to', {target!r}, {option!r})"


def test_forgetting_a_copy_that_staging_uses_reports_no_loss(site, server, tmp_path):
    live = site.running()
    target = f"{server.url}?key_prefix=staging"
    site.once(copy("default", target, "--once"))
    (tmp_path / "staging").mkdir()
    with GuardedSite(tmp_path / "staging") as staging:
        staging.use("redis", {"URL": server.url}, KEY_PREFIX="staging")
        assert staging.once("manage('migrate')", "views.increment(), reasons()") == [42, ""]

    output = site.once(copy("default", target, "--forget"))
    assert live("views.get(), reasons()") == [41, ""]
    assert site.once("reasons()") == ""
    assert "run this with the new settings" in output


def test_forgetting_a_move_with_the_old_settings_still_tells_a_forgotten_host(site, server):
    forgotten = site.running()
    target = server.url.removesuffix("0") + "1"
    site.once(copy(server.url, target, "--once"))
    site.use("redis", {"URL": target})
    assert site.once("views.increment(), reasons()") == [42, ""]

    site.use("redis", {"URL": server.url})
    assert "new settings" not in site.once(copy(server.url, target, "--forget"))
    assert forgotten("is_lost()")
