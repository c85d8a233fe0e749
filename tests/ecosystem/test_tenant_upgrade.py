"""What 0.9.1 stored under `public/` for tenants' rows is reported, and the script that the changelog names moves it."""

from tests.ecosystem.tenant_site import MODELS, tenant_site
from tests.releases.stores import unpack
from tests.support.examples import ROOT

WRITE = """
    import asyncio, dref_django
    from django_tenants.utils import schema_context
    assert dref_django.__version__ == "0.9.1"
    Member.objects.bulk_create([Member(pk=1, points=3), Member(pk=3, points=30)])
    with schema_context("acme"):
        Article.objects.bulk_create([Article(pk=1), Article(pk=2), Article(pk=3, views=9)])
        Member.objects.bulk_create([Member(pk=1), Member(pk=2)])
    with schema_context("globex"):
        Article.objects.create(pk=1)
        order = Order.objects.create()

    async def write():
        for pk in (1, 2, 3, 4):
            await Article.views.at(pk).aincrement(100 * pk)
        await Member.points.at(2).aset(20)
        await order.notes.aset({"gift": True}, ttl=3600)
    asyncio.run(write())
"""
MOVE = """
    from contextlib import redirect_stdout
    from django_tenants.utils import schema_context
    from dref_django.backends import get_backend
    from dref_django.core.commands import Read

    def move():
        with open("move.py") as sys.stdin, redirect_stdout(io.StringIO()) as out:
            call_command("shell", verbosity=0)
        return [line for line in out.getvalue().splitlines() if "left" in line]

    assert manage("dref doctor").count("dref.W123") == 2
    with schema_context("acme"):
        assert manage("check --deploy").count("dref.W123") == 2
    left = move()
    assert sorted(left) == [
        "public/blog.member.1.points left, because a row of the public schema uses it",
        "public/shop.article.1.views left, because 2 tenants have that key",
        "public/shop.article.3.views left, because acme/shop.article.3.views has a value",
        "public/shop.article.4.views left, because 0 tenants have that key",
    ], left
    assert move() == left
    with schema_context("acme"):
        assert [Article.views.at(pk).get() for pk in (1, 2, 3)] == [0, 200, 9]
        assert [Member.points.at(pk).get() for pk in (1, 2)] == [0, 20]
    with schema_context("globex"):
        notes = Order.objects.get().notes
        assert notes.get() == {"gift": True}
        assert get_backend().execute([Read(notes.name)])[0].left is not None
    assert [Member.points.at(pk).get() for pk in (1, 2, 3)] == [3, 0, 30]
    assert [client.credits.get() for client in Client.objects.all()] == [50, 50]

    for pk in (1, 3, 4):
        assert manage("check --deploy").count("dref.W123") == 1
        assert int(manage(f"dref get public/shop.article.{pk}.views")) == 100 * pk
        assert "FAILED" not in manage(f"dref delete public/shop.article.{pk}.views")
    assert "dref.W123" not in manage("dref doctor")
"""


def test_values_are_moved_if_their_tenant_is_certain_and_listed_if_not(tmp_path, redis_server, postgres_server):
    release = unpack("74ce0821", "package", tmp_path / "release")
    (tmp_path / "move.py").write_text((ROOT / "docs/reference/move.py").read_text())
    with tenant_site(tmp_path, redis_server.url, postgres_server.url, tree=release) as site:
        site.run(WRITE, release)
        site.run(MOVE)


MORE_MODELS = """
        class Video(Article):
            plays = DRefCounterField()
        class Teaser(models.Model):
            article = models.OneToOneField(Article, models.CASCADE, primary_key=True)
            clicks = DRefCounterField()
"""
AFTER_DELETIONS = """
    from contextlib import redirect_stdout
    from django.db import connection
    from django_tenants.utils import schema_context

    def create():
        return Teaser.objects.create(article=Video.objects.create()).article

    def move():
        with open("move.py") as sys.stdin, redirect_stdout(io.StringIO()) as out:
            call_command("shell", verbosity=0)
        return sorted(out.getvalue().splitlines())

    def in_globex(pk):
        with schema_context("globex"):
            return [field.at(pk).get() for field in (Article.views, Video.plays, Teaser.clicks)]

    def store(pk):
        names = [f"public/shop.article.{pk}.views", f"public/shop.teaser.{pk}.clicks", f"public/shop.video.{pk}.plays"]
        for name in names:
            Counter(name).set(77)
        return names

    with schema_context("acme"):
        create().delete()
    with schema_context("globex"):
        create(), create(), create().delete(), create()
        order = Order.objects.create()
    of_acme, of_globex, of_nobody = store(1), store(2), store(3)
    assert (lines := move()) == sorted([
        *(f"{name} left, because a deleted row may have had that key" for name in of_acme),
        *(f"{name} moved to {name.replace('public', 'globex')}" for name in of_globex),
        *(f"{name} left, because 0 tenants have that key" for name in of_nobody),
    ]), lines
    assert [in_globex(pk) for pk in (1, 2, 3)] == [[0, 0, 0], [77, 77, 77], [0, 0, 0]]

    # A role that may not read the sequences cannot rule out that acme has had a row, except by its UUID.
    from dref_django import DRef
    in_doubt = store(4)
    DRef(f"shop.order.{order.pk}.notes", {}, group=f"public/order:{order.pk}").set({"gift": True})
    cursor = connection.cursor()
    cursor.execute("BEGIN; CREATE ROLE no_sequences; GRANT USAGE ON SCHEMA acme, globex TO no_sequences")
    cursor.execute("GRANT SELECT ON ALL TABLES IN SCHEMA acme, globex, public TO no_sequences; SET ROLE no_sequences")
    assert {f"{name} left, because a deleted row may have had that key" for name in in_doubt} <= set(move())
    assert in_globex(4) == [0, 0, 0]
    assert order.notes.get() == {"gift": True}
"""


def test_value_is_left_if_another_tenant_may_have_deleted_its_row(tmp_path, redis_server, postgres_server, monkeypatch):
    monkeypatch.setitem(MODELS, "shop", MODELS["shop"].rstrip() + MORE_MODELS)
    (tmp_path / "move.py").write_text((ROOT / "docs/reference/move.py").read_text())
    with tenant_site(tmp_path, redis_server.url, postgres_server.url) as site:
        site.run(AFTER_DELETIONS)
