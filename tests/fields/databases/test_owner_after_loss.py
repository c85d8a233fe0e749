"""A copy of the database does not become the owner of the values because the store was lost, restored or moved."""

import pytest

from tests.backends.identity.site import command, evict
from tests.fields.site import ModelSite
from tests.support.servers import RedisServer

pytestmark = pytest.mark.trial

HARM = """
assert "FAILED" in (said := manage("migrate shop 0001")), said
Article.objects.all().delete(), Article.objects.create(pk=1), manage("migrate")
assert Article.views.at(1).get() == 135
"""
OWNS = """
assert "not the owner" not in (said := manage("dref status")), said
Article.objects.all().delete()
assert Article.views.at(1).get() == 0
"""


@pytest.fixture
def server():
    with RedisServer(appendonly=False) as server:
        yield server


@pytest.fixture
def site(tmp_path, server):
    site = ModelSite(tmp_path, server.url)
    site.models("class Article(models.Model):\n    views = DRefCounterField()")
    site.run('manage("makemigrations shop")')
    site.migration("shop.0002", "shop.0001_initial", 'RenameRefField("Article", "hits", "views")')
    site.run('manage("migrate"), Article.objects.create(views=135), manage("dref backup refs.dref")')
    site.copy_database("live.db", "copy.db")
    return site


def on_copy(site):
    return {"DATABASES": {"default": site.database("copy.db")}}


def another_store(site):
    return site.settings["DREF_BACKENDS"]["default"] | {"KEY_PREFIX": "another"}


def test_restore_settles_the_owner(site, server):
    command(server, "FLUSHDB")
    site.run('manage("migrate")', **on_copy(site))
    site.run('manage("dref restore refs.dref --replace")')
    site.run(HARM, **on_copy(site))
    site.run(OWNS)


def test_no_database_becomes_the_owner_until_the_loss_is_accepted(site, server):
    evict(server, "*")
    site.run("Article.views.at(1).increment(135)")
    assert "dref accept" in site.run(HARM, **on_copy(site))
    site.run('manage("dref accept")')
    site.run(HARM, **on_copy(site))
    site.run(OWNS)


def test_a_move_takes_the_owner_along(site):
    stores = site.settings["DREF_BACKENDS"]
    stores["new"] = another_store(site)
    site.run('manage("dref copy --from default --to new --once")')
    stores["default"] = stores.pop("new")
    site.run(HARM, **on_copy(site))
    site.run(OWNS)


def test_staging_owns_what_it_restores_into_a_store_of_its_own(site):
    restore = 'assert " restored, " in (said := manage("dref restore refs.dref")), said'
    site.run(restore + OWNS, DREF_BACKENDS={"default": another_store(site)}, **on_copy(site))
