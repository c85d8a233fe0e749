"""`manage.py dref rename`, and the notice of values under a name that nothing has."""

import gc
import shlex
from itertools import count

import pytest
from django.core import checks
from django.db import connections

from dref_django import Counter, DRef, Flag, Unavailable, backends
from dref_django.core.commands import Add, Read, Write
from dref_django.fields.lifecycle import orphans
from dref_django.fields.renames import unclaimed
from tests.fields.shop.models import Article, Topic
from tests.management.conftest import dref
from tests.support.kinds import KINDS, installed, make


def store(values, ttl=None):
    for name, data in values.items():
        backends.get_backend().execute([Write(name, data, ttl=ttl)])


@pytest.fixture(params=[*KINDS, "cluster"])
def any_store(request):
    with installed(make(request.param, request)) as backend:
        yield backend


def test_field_is_noticed_and_brought_over(any_store):
    store({"shop.article.1.supply": 41, "shop.article.2.supply": 12, "shop.article.all.supply": 1}, ttl=10**10)
    Article.stock.at(2).increment()
    listed = dref("rename")
    assert (listed.code, "shop.article.supply" in listed.out, "(2 found)" in listed.out) == (1, True, True)
    assert dref("rename", "shop.Article.supply", "shop.Article.stock").out == "2 values moved\n"
    assert (Article.stock.at(1).get(), Article.stock.at(2).get()) == (41, 13)
    moved, other = any_store.execute([Read("shop.article.1.stock"), Read("shop.article.all.supply")])
    assert (moved.left is not None, other.data, dref("rename").code) == (True, 1, 0)


@pytest.mark.parametrize("any_store", ["memory", "cluster"], indirect=True)
@pytest.mark.parametrize("fails", [False, True])
def test_each_increment_arrives_once_wherever_a_move_is_disturbed(any_store, monkeypatch, fails):
    execute = any_store.execute
    for point in count():
        calls, old = count(), f"shop.article.{point}.supply"

        def disturbed(commands, point=point, calls=calls, old=old, **options):
            if next(calls) == point:
                execute([Add(old, 1, 10)])
                execute([Add(Article.stock.at(point).name, 100, 10)])
                if fails:
                    raise Unavailable("gone")
            return execute(commands, **options)

        store({old: 41})
        with monkeypatch.context() as patch:
            patch.setattr(any_store, "execute", disturbed)
            dref("rename", "default/shop.Article.supply", "shop.Article.stock")
        if next(calls) <= point:
            break
        dref("rename", "default/shop.Article.supply", "shop.Article.stock")
        assert Article.stock.at(point).get() == 142
    assert point >= 3


@pytest.mark.parametrize("any_store", ["memory", "cluster"], indirect=True)
@pytest.mark.parametrize("keep", ["old", "new"])
def test_of_two_values_neither_is_lost_until_one_is_chosen(any_store, keep):
    DRef("shop.article.1.tag").set("old")
    Article.label.at(1).set("new")
    done = dref("rename", "shop.Article.tag", "shop.Article.label")
    assert (done.code, DRef("shop.article.1.tag").get(), Article.label.at(1).get()) == (1, "old", "new")
    assert dref("rename", "shop.Article.tag", "shop.Article.label", "--keep", keep).code == 0
    assert (Article.label.at(1).get(), dref("rename").code) == (keep, 0)


@pytest.mark.usefixtures("memory")
class TestNames:
    def test_class_takes_values_histories_and_rollouts_along(self):
        def declare(name):
            return type(name, (), {"__module__": "kiosk", "sold": Counter(history=5), "beta": Flag()})

        old = declare("Till")
        old.sold.set(41)
        old.beta.roll_out(percent=20)
        del old
        gc.collect()
        new = declare("Desk")
        hints = [each.hint for each in checks.run_checks(tags=["dref"], include_deployment_checks=True)]
        assert "rename kiosk.till.sold kiosk.desk.sold" in str(hints)
        assert "rename kiosk.till.beta kiosk.desk.beta" in str(hints)
        said = dref("rename", "kiosk.Till", "kiosk.Desk").out
        assert "other visitors" in said
        assert "Flag('kiosk.till.beta')" in said
        assert (new.sold.get(), new.sold.history()[0].new, new.beta.rollout.get().percent) == (41, 41, 20)
        del new
        gc.collect()

    def test_model_with_groups_and_a_new_pattern(self):
        store({"theme.a.b\x1fshop.theme.a.b.hits": 4, "shop.topic.a.b.followers": 5})
        assert [values.old for values in unclaimed.find()] == ["shop.topic.{pk}.followers", "shop.theme.hits"]
        dref("rename", "shop.Theme", "shop.Topic")
        dref("rename", "shop.topic.{pk}.followers", "shop.Topic.followers")
        assert (Topic.hits.at("a.b").get(), Topic.followers.at("a.b").get()) == (4, 5)

    def test_changed_group_is_noticed_and_the_advice_works(self):
        stall = type("Stall", (), {"__module__": "fair", "sold": Counter(group="new")})
        store({"article.7\x1fshop.article.7.views": 4, "all\x1fshop.topic.x.hits": 5, "fair.stall.sold": 6})
        store({"pg/article.7\x1fshop.article.7.views": 7, "tenant/article.7\x1fshop.article.7.views": 8})
        for values in unclaimed.find():
            assert dref(*shlex.split(values.hint.split("`")[1])[2:]).code == 0
        refs = [Article.views.at(7), Topic.hits.at("x"), stall.sold, Article.views.at(7, using="pg")]
        assert ([ref.get() for ref in refs], unclaimed.find()) == ([4, 5, 6, 7], [])
        del stall, refs
        gc.collect()

    def test_keys_of_a_former_type_are_noticed(self):
        store({"shop.product.7.ref": 41, "shop.product.all.ref": 1})
        (values,) = unclaimed.find()
        assert "primary keys of another type (1 found)" in values.text
        assert dref("rename", "shop.Product.ref", "--discard").out == "1 values deleted\n"

    def test_field_that_became_a_column_is_not_advised_to_be_renamed(self):
        store({"shop.article.7.title": 41})
        (values,) = unclaimed.find()
        assert values.hint.startswith("It is a column now")
        assert dref(*shlex.split(values.hint.split("`")[1])[2:]).out == "1 values deleted\n"

    def test_only_unclaimed_values_are_listed_and_discarded(self):
        store({"shop.article.1.gone": 1, "shop.article.1.views": 2, "shop.cart.1.items": 3, "user:1": 4})
        assert [values.old for values in unclaimed.find()] == ["shop.article.gone"]
        assert dref("rename", "shop.Article.views", "--discard").out == "0 values deleted\n"
        assert dref("rename", "shop.Article.gone", "--discard").out == "1 values deleted\n"
        assert (unclaimed.find(), Article.views.at(1).get()) == ([], 2)

    def test_sample_looks_beyond_a_large_model(self, monkeypatch):
        monkeypatch.setattr(unclaimed, "PAGE", 1)
        store({f"shop.article.{pk}.views": 1 for pk in range(200)} | {"shop.ticket.1.rank": 1})
        assert [values.old for values in unclaimed.find(sample=True)] == ["shop.ticket.rank"]

    @pytest.mark.parametrize(
        "line",
        [
            "shop.Article.views shop.Article.stock",
            "shop.Article.views shop.Article.none",
            "shop.Old shop.Article.views",
            "old:{pk} shop.Article",
            "shop.Article.old",
        ],
    )
    def test_mistake_is_refused(self, line):
        assert dref("rename", *line.split()).code == 2


def test_values_in_a_former_back_end_are_noticed(settings, request, monkeypatch):
    settings.DREF_BACKENDS = {"default": "memory", "former": "memory"}
    del settings.DREF_BACKEND
    monkeypatch.setattr(Article.stock.field, "ref_using", "former")  # must not be offered as the new name
    with installed(make("memory", request)), installed(make("memory", request), "former") as former:
        former.execute([Write("shop.article.1.views", 41), Write("other", 1)])
        (values,) = unclaimed.find()
        assert "shop.Article.views" in values.text
        assert "--from-backend former" in values.hint
        Article.views.at(1).set(41)
        assert unclaimed.find() == []


def test_search_after_migrate_opens_no_backend_in_a_project_with_nothing_to_rename(monkeypatch):
    opened = []
    get_backend = backends.get_backend
    with monkeypatch.context() as patch:
        patch.setattr(unclaimed, "all_fields", list)
        patch.setattr(unclaimed, "all_refs", list)
        patch.setattr(backends, "get_backend", lambda using: opened.append(using) or get_backend(using))
        assert (unclaimed.find(sample=True), opened) == ([], [])


@pytest.mark.parametrize("given", [["pg"], {"pg": "none"}, {"default": "pg"}])
def test_wrong_setting_of_aliases_is_reported(settings, given):
    settings.DREF_SAME_DATABASE = given
    assert "dref.E124" in [each.id for each in checks.run_checks(tags=["dref"])]


@pytest.mark.django_db(databases=["default", "pg"])
def test_mirror_and_prune_skip_a_second_alias_that_only_the_server_reveals(monkeypatch):
    direct = connections["pg"].copy("direct")
    direct.ensure_connection()
    monkeypatch.setattr(connections._connections, "direct", direct, raising=False)
    monkeypatch.setitem(connections.settings, "direct", {**direct.settings_dict, "HOST": "localhost"})
    try:
        assert orphans.databases_of(Article.score.field, ["direct"]) == [["direct"]]
        assert orphans.databases_of(Article.score.field, ["pg", "direct"]) == [["pg"]]
    finally:
        monkeypatch.undo()
        direct.close()
