"""`patch()` applies a patch once, and keeps the patched method's place among its base classes."""

import gc
import inspect
import weakref

from dref_django.core.patches import patch


def _loud(original):
    return lambda self, *args: original(self, *args) + "!"


def _asking(original):
    return lambda self, *args: original(self, *args) + "?"


def classes():
    class Parent:
        def say(self, word="hi"):
            return word

    class Child(Parent):
        pass

    return Parent, Child


def test_class_gets_each_patch_once():
    parent, _ = classes()
    for make in (_loud, _asking, _loud, _asking):
        patch(parent, "say", make)
    assert parent().say() == "hi!?"
    assert list(inspect.signature(parent().say).parameters) == ["word"]


def test_inherited_method_is_looked_up_at_each_call():
    parent, child = classes()
    patch(child, "say", _loud)
    parent.say = lambda self: "later"
    assert child().say() == "later!"


def test_subclass_can_do_with_the_patch_of_its_base():
    parent, child = classes()
    patch(parent, "say", _loud)
    patch(child, "say", _loud, unless_inherited=True)
    assert child().say() == "hi!"
    patch(child, "say", _loud)
    assert child().say() == "hi!!"


def test_instance_is_patched_alone():
    parent, _ = classes()
    one = parent()
    patch(one, "say", lambda say: lambda: say().upper())
    assert (one.say(), parent().say()) == ("HI", "hi")


def test_record_keeps_no_class_alive():
    _, child = classes()
    patch(child, "say", _loud)
    reference = weakref.ref(child)
    del child
    gc.collect()
    assert reference() is None
