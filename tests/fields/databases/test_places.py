"""After a changed `name=`, `group=` or `using=`, `migrate` stops until the command that it prints has run."""

import pytest

from tests.fields.databases.deploys import FIRST, deploy, on_each_database, silenced
from tests.settings import NOWHERE_REDIS

pytestmark = pytest.mark.trial

FOLLOW = """
import re, shlex
def follow_advice():
    (line,) = re.findall("`manage.py (dref rename .*?)`", manage("migrate"))
    call_command(*shlex.split(line), stdout=io.StringIO())
"""


def add_backend(site, **options):
    backends = site.settings["DREF_BACKENDS"]
    backends["hot"] = backends["default"] | {"KEY_PREFIX": backends["default"]["KEY_PREFIX"] + "hot"} | options
    return backends


@on_each_database
def test_changed_pattern_stops_until_its_values_are_moved(site):
    deploy(site, "stock = DRefCounterField(name='s:{pk}')", FIRST + ".stock.set(40)")
    step = "dref rename 's:{pk}' shop.Order.stock --from-group ''"
    program = f"""
stops({step!r})
call_command("dref", "rename", "s:{{pk}}", "shop.Order.stock")
Counter("s:2").increment()  # an old worker
passes(); assert values() == [40]
"""
    deploy(site, "stock = DRefCounterField(group='{pk}')", program)
    deploy(site, "stock = DRefCounterField(name='s:{pk}')", """stops("--from-group '{pk}'")""")


def test_silenced_check_starts_a_field_without_its_values(site):
    deploy(site, "stock = DRefCounterField(name='2026:{pk}')", FIRST + ".stock.set(40)")
    new = "stock = DRefCounterField(name='2027:{pk}')"
    deploy(site, new, 'succeeds("migrate")', **silenced("E136"))
    deploy(site, new, "passes(); assert values() == [0]")


def test_field_renamed_with_its_pattern_needs_its_operation(site):
    deploy(site, "stock = DRefCounterField(name='stock:{pk}')", FIRST + ".stock.set(40)")
    deploy(site, "left = DRefCounterField(name='left:{pk}')", 'stops("RenameRefField")')


def test_move_to_another_backend_counts_once_wherever_it_is_interrupted(site):
    add_backend(site)
    deploy(site, "stock = DRefCounterField()", FIRST + ".stock.set(40)")
    program = """
from unittest import mock
from dref_django.fields.renames.moves import Mover
stops("--from-backend default")
step, apply = "dref rename shop.Order.stock shop.Order.stock --from-backend default", Mover._apply
for number in range(3):
    calls = iter(range(9))
    def interrupted(*args, **kwargs):
        return apply(*args, **kwargs) and 1 / (next(calls) - number)
    Order.stock.at(1).increment()
    with mock.patch.object(Mover, "_apply", interrupted):
        assert "FAILED" in manage(step)
    Counter("shop.order.1.stock").increment()  # an old worker
    succeeds(step)
    assert values() == [42 + 2 * number]
    Counter("shop.order.1.stock").set(0)
passes()
"""
    deploy(site, "stock = DRefCounterField(using='hot')", program)


def test_pattern_of_any_length_is_compared(site):
    deploy(site, "stock = DRefCounterField(name='é ' * 50 + '{pk}')", FIRST + ".stock.set(40), passes()")
    deploy(site, "stock = DRefCounterField()", FOLLOW + "follow_advice(), passes(); assert values() == [40]")


def test_place_may_change_where_no_value_is_lost(site):
    backends = site.settings["DREF_BACKENDS"]
    backends["same"] = backends["default"]
    deploy(site, "stock = DRefCounterField(); unused = DRefFlagField()", FIRST + ".stock.set(40)")
    fields = "stock = DRefCounterField(name='shop.order.{pk}.stock', using='same'); unused = DRefFlagField(group='a')"
    deploy(site, fields, "passes(); assert values() == [40]")


def test_copied_backend_needs_only_the_new_pattern(site):
    add_backend(site)
    deploy(site, "stock = DRefCounterField()", FIRST + ".stock.set(40)")
    program = """
succeeds("dref copy --from default --to hot --once")
follow_advice(), passes()
assert values() == [40]
"""
    deploy(site, "stock = DRefCounterField(using='hot', group='{pk}')", FOLLOW + program)


def test_write_of_a_new_worker_does_not_hide_the_other_values(site):
    add_backend(site)
    deploy(site, "stock = DRefCounterField()", FIRST + ".stock.set(40), Order.objects.create(stock=7)")
    program = "Order.stock.at(1).increment(), follow_advice(), passes(); assert values() == [41, 7]"
    deploy(site, "stock = DRefCounterField(using='hot')", FOLLOW + program)


def test_backend_with_another_codec_needs_the_former_one_on_the_field(site):
    add_backend(site, CODEC="json")
    deploy(site, "note = DRefField(default='')", FIRST + ".note.set('a')")
    step = "dref rename shop.Order shop.Order --from-backend default"
    deploy(site, "note = DRefField(default='', using='hot')", f"""refused({step!r}, "codec='msgpack'")""")
    program = f"succeeds({step!r}), passes(); assert values('note') == ['a']"
    deploy(site, "note = DRefField(default='', using='hot', codec='msgpack')", program)


def test_changed_codec_raises(site):
    deploy(site, "note = DRefField(default='')", FIRST + ".note.set('a')")
    program = """
import pytest
with pytest.raises(__import__("dref_django").InvalidValue):
    values("note")
"""
    deploy(site, "note = DRefField(default='', codec='json')", program)


def test_former_backend_must_be_configured_and_answer(site):
    backends = add_backend(site)
    deploy(site, "stock = DRefCounterField(using='hot')", FIRST + ".stock.set(40)")
    hot = backends.pop("hot")
    deploy(site, "stock = DRefCounterField()", """stops("former backend 'hot'")""")
    down = backends | {"hot": hot | {"TIMEOUT": 0.1, "OPTIONS": {"URL": NOWHERE_REDIS}}}
    deploy(site, "stock = DRefCounterField()", 'refused("migrate", "when the backend answers")', DREF_BACKENDS=down)


def test_alias_may_be_renamed(site):
    backends = add_backend(site)
    fields = "stock = DRefCounterField(using={0!r}); unused = DRefFlagField(using={0!r})"
    deploy(site, fields.format("hot"), FIRST + ".stock.set(40)")
    backends["fast"] = backends.pop("hot")
    deploy(site, fields.format("fast"), "passes(); assert values() == [40]")


def test_values_in_a_namespace_of_the_project_count(site):
    (site.folder / "spaces.py").write_text("current = ''\ndef namespace(model, alias): return current")
    site.settings["DREF_FIELD_NAMESPACE"] = "spaces.namespace"
    deploy(site, "stock = DRefCounterField()", FIRST + "\nCounter('a/shop.order.1.stock').set(4)")
    program = """
import spaces
refused("migrate", "in each tenant")
spaces.current = "a"
follow_advice()
assert values() == [4]
spaces.current = ""
passes()
"""
    deploy(site, "stock = DRefCounterField(group='{pk}')", FOLLOW + program)
