"""Each site yields a label and a result for each of its steps. Add a step for every break that is found."""

import importlib
import sys
from pathlib import Path

import redis
from django.conf import settings
from django.contrib.auth.models import Group, Permission, User
from django.db import connection, transaction
from django.test import override_settings
from django.utils.decorators import method_decorator
from rest_framework.renderers import JSONRenderer

from dref_django import Counter, Flag, Semaphore, lock, once
from dref_django.locks.inspection import lock_info

from . import project
from .models import Item, Note, Vote
from .visitor import Visitor, manage, outcome

VOTE = {"type": "increment", "name": "votes"}
BOBS_NOTE = {"type": "watch", "names": ["dref.column:desk.note.1.owner"]}
CONVERSION = {
    "0002_column": 'migrations.AddField("item", "old", models.IntegerField(default=7))',
    "0003_copy": 'CopyToRefs("Item", column="old", ref="stock")',
    "0004_finish": 'FinishCopyToRefs("Item", column="old", ref="stock"), migrations.RemoveField("item", "old")',
}
MIGRATION = """from django.db import migrations, models
from dref_django.fields.operations import CopyToRefs, FinishCopyToRefs

class Migration(migrations.Migration):
    atomic = False
    dependencies = [("desk", "{previous}")]
    operations = [{operations}]
"""


def install():
    assert manage("makemigrations", "desk") == manage("migrate") == 0
    Note.objects.bulk_create([Note(owner="bob"), Note(owner="ann")])


def add_migration(name):
    previous = max(Path("desk_migrations").glob("0*.py")).stem
    Path(f"desk_migrations/{name}.py").write_text(MIGRATION.format(previous=previous, operations=CONVERSION[name]))
    importlib.invalidate_caches()


def policy(name):
    return override_settings(DREF_POLICY=f"{project.__name__}.{name}")


def pages():
    yield "install", install()
    bob = Visitor("bob")
    tags = bob.tags("/1/")
    yield "page", tags["names"]
    yield "poll", bob.poll(**tags)
    yield "poll of another visitor", Visitor("ann").poll(**tags)
    yield "refresh", bob.get("/1/", headers={"DRef-Refresh": "1"}).status_code
    yield "socket", bob.say({"type": "watch", **tags}, VOTE, query="rights=1")
    stateless = Visitor(Authorization="Bearer 7")
    yield "socket of a stateless user", stateless.say({"type": "watch", **stateless.tags("/1/")})
    item = Item.objects.create(stock=3)
    for url in ("desk/item/", f"desk/item/{item.pk}/change/", "dref_django/ref/"):
        yield f"admin/{url}", bob.get(f"/admin/{url}").status_code
    yield "check", manage("check", "--fail-level", "WARNING")
    yield "serializer", outcome(lambda: JSONRenderer().render(project.ItemSerializer(item).data).decode())
    status = bob.submit(f"/admin/desk/item/{item.pk}/change/", stock="5", remark="<b>new</b> & cheap")
    yield "admin form", [status, item.stock.get(), item.remark.get()]
    item.remark.set("<i>sold</i> & gone")
    yield "text of a page", bob.text(f"/item/{item.pk}/")
    stock = Counter(item.stock.name)
    Item.objects.get().delete()
    yield "deletion", stock.get()
    for code in (0, 3):
        command = sys.executable, "-S", "-c", f"raise SystemExit({code})"
        yield f"dref run of a command that exits with {code}", manage("dref", "run", "--lock", "job", "--", *command)


def policies():
    yield "install", install()
    bob, ann = Visitor("bob"), Visitor("ann")
    User.objects.update(is_superuser=False)
    permissions = User.objects.get(username="bob").user_permissions
    permissions.add(Permission.objects.get(codename="view_note"))
    tags = {"type": "watch", **bob.tags("/1/")}
    yield "page", tags["names"]
    for name in ("Open", "Closed", "Permission", "Owner", "OwnerWithoutTenants"):
        with policy(name):
            yield f"{name}: tags", bob.say(tags, query="rights=1")
            yield f"{name}: watch and write", bob.say(BOBS_NOTE, VOTE, VOTE)
            yield f"{name}: poll", bob.poll(names=BOBS_NOTE["names"])
    with policy("PermissionWithoutTenants"):
        yield "permission that is revoked on an open socket", bob.say(VOTE, permissions.clear, VOTE)
    for name in ("Tenant", "CachedTenant"):
        with policy(name):
            yield f"{name}: tags", bob.say(tags, query="rights=1")
            yield f"{name}: another tenant's row", ann.say(BOBS_NOTE)
    with policy("OneVote"):
        yield "OneVote: votes", [ann.say(VOTE, VOTE, VOTE), Vote.objects.count()]
        bob.cookies["seen"] = "yesterday"
        yield "OneVote: votes while a cookie is renewed", [bob.say(VOTE, VOTE, VOTE), Vote.objects.count()]


def teams():
    with override_settings(ROOT_URLCONF=project.TeamsFirst):
        yield "first migrate", manage("migrate", "auth")
    yield "install", install()
    Group.objects.create(name="red")
    with override_settings(ROOT_URLCONF=project.TeamsFirst):
        yield "check", manage("check")
        yield "page", Visitor("bob").get("/red/1/").status_code


def recovery():
    def restore(*before):
        codes = [manage("dref", *words.split()) for words in (*before, "restore shop.dref --replace", "mirror --once")]
        return [codes, item.stock.get(), list(Item.objects.values_list("stock"))]

    def lose_everything():
        manage("dref", "doctor")
        client.flushdb()

    client = redis.Redis.from_url(settings.DREF_BACKEND["OPTIONS"]["URL"])
    yield "install", install()
    item = Item.objects.create(stock=1000)
    manage("dref", "mirror", "--once")
    item.stock.decrement(600)
    yield "backup", manage("dref", "backup", "shop.dref")
    lose_everything()
    yield "restore of a file that is newer than the column", restore()
    item.stock.set(300)
    manage("dref", "mirror", "--once")
    lose_everything()
    yield "restore of a file that is older than the column", restore()
    yield "the same restore again", restore()
    yield "rollback on purpose", restore("accept")
    Item.objects.bulk_create([Item(stock=5) for _ in range(200)])
    yield "backup of many rows", [manage("dref", "mirror", "--once"), manage("dref", "backup", "shop.dref")]
    before = client.dbsize()
    lose_everything()
    yield "growth of the store by a restore", [restore()[0], round(client.dbsize() / before)]
    client.close()


def reversal():
    def roll_back():
        code = manage("migrate", "desk", "0003_copy")
        with connection.cursor() as cursor:
            return [code, outcome(lambda: cursor.execute("SELECT old FROM desk_item").fetchall())]

    yield "install", install()
    item = Item.objects.create()
    for name in CONVERSION:
        add_migration(name)
    yield "conversion", [manage("migrate"), item.stock.increment()]
    yield "rollback", roll_back()
    yield "conversion again", [manage("migrate"), item.stock.increment()]
    yield "squash", manage("squashmigrations", "desk", "0004", "--noinput")
    importlib.invalidate_caches()
    yield "rollback into squashed migrations", [manage("migrate"), roll_back()]


def locks():
    def enter(*managers):
        with managers[0]:
            return enter(*managers[1:]) if managers[1:] else "entered"

    @lock("account:{account}", timeout=0, otherwise="skip")
    def charge(account):
        project.calls["job"] += 1
        return charge(account)

    class Till:
        @method_decorator(lock("till:{number}", timeout=0))
        def close(self, number):
            return bool(lock_info(f"till:{number}"))

    with override_settings(DREF_BACKEND={"BACKEND": "postgres", "TIMEOUT": 1}):
        yield "lock before migrate", [outcome(enter, lock("a", timeout=0)), connection.introspection.table_names()]
    yield "install", [install(), connection.introspection.table_names()]
    yield "nested", outcome(enter, lock("a"), lock("a", timeout=0))
    yield "reentrant", outcome(enter, lock("a", reentrant=True), lock("a", reentrant=True))
    yield "semaphore", outcome(enter, Semaphore("b", 2, timeout=None), Semaphore("b", 2, timeout=None))
    yield "skipped job", outcome(charge, 7)
    yield "method_decorator", outcome(Till().close, 7)
    yield "once", [once("c")(lambda: "ran")() for _ in range(2)]
    with transaction.atomic():
        yield "until the commit", [enter(lock("d")), bool(lock_info("d"))]
    yield "after the commit", bool(lock_info("d"))
    item = Item.objects.create(stock=1)
    yield "fields", [outcome(lambda: item.stock.decrement(floor=0)) for _ in range(2)]
    yield "saving", [outcome(item.full_clean), outcome(item.save), Flag("sale").get()]
    add_migration("0002_column")
    no_server = {"URL": f"unix://{Path.cwd()}/no-server.sock"}
    with override_settings(DREF_BACKEND={"BACKEND": "redis", "TIMEOUT": 0.2, "OPTIONS": no_server}):
        yield "new column while the backend is down", manage("migrate")
