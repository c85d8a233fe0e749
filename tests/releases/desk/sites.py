"""Each site yields a label and a result for each of its steps. Add a step for every break that is found."""

from pathlib import Path

import redis
from django.conf import settings
from django.contrib.auth.models import Group, Permission, User
from django.db import connection, transaction
from django.test import override_settings
from django.utils.decorators import method_decorator

from dref_django import Flag, Semaphore, lock, once
from dref_django.locks.inspection import lock_info

from . import project
from .models import Item, Note, Vote
from .visitor import Visitor, manage, outcome

VOTE = {"type": "increment", "name": "votes"}
BOBS_NOTE = {"type": "watch", "names": ["dref.column:desk.note.1.owner"]}
ADD_A_COLUMN = """from django.db import migrations, models

class Migration(migrations.Migration):
    dependencies = [("desk", "0001_initial")]
    operations = [migrations.AddField("item", "weight", models.IntegerField(default=0))]
"""


def install():
    assert manage("makemigrations", "desk") == manage("migrate") == 0
    Note.objects.bulk_create([Note(owner="bob"), Note(owner="ann")])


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


def policies():
    yield "install", install()
    bob, ann = Visitor("bob"), Visitor("ann")
    User.objects.update(is_superuser=False)
    User.objects.get(username="bob").user_permissions.add(Permission.objects.get(codename="view_note"))
    tags = {"type": "watch", **bob.tags("/1/")}
    yield "page", tags["names"]
    for name in ("Open", "Closed", "Permission", "Owner", "OwnerWithoutTenants"):
        with policy(name):
            yield f"{name}: tags", bob.say(tags, query="rights=1")
            yield f"{name}: watch and write", bob.say(BOBS_NOTE, VOTE, VOTE)
            yield f"{name}: poll", bob.poll(names=BOBS_NOTE["names"])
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
        with redis.Redis.from_url(settings.DREF_BACKEND["OPTIONS"]["URL"]) as client:
            client.flushdb()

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
    Path("desk_migrations/0002_weight.py").write_text(ADD_A_COLUMN)
    no_server = {"URL": f"unix://{Path.cwd()}/no-server.sock"}
    with override_settings(DREF_BACKEND={"BACKEND": "redis", "TIMEOUT": 0.2, "OPTIONS": no_server}):
        yield "new column while the backend is down", manage("migrate")
