"""Keeps the refs of one test from deciding the type of a name in a later one."""

import sys
from contextlib import contextmanager

from dref_django.refs import declared

REGISTERS = (declared._first, declared._others)


def modules_after(count):
    """`sys.modules` is in the order of import. Comparing all its names would take longer than many a test."""
    if len(sys.modules) == count:
        return []
    return list(sys.modules.values())[count:]


@contextmanager
def forgetting_new_refs():
    """A ref stays declared until it is garbage-collected, which may be many tests later.

    What belongs to a module stays: attributes of its classes, which get their names late, and the refs of a module
    that the test has imported.
    """
    before = [ref for register in REGISTERS for ref in declared._living(register)]
    classes = declared.declared_classes().keys()
    known_modules = len(sys.modules)
    yield
    kept = set(map(id, before))
    for module in modules_after(known_modules):
        for value in list(getattr(module, "__dict__", {}).values()):
            kept.add(id(value))
            if type(value) is type:
                kept.update(map(id, vars(value).values()))
    for register in REGISTERS:
        for key, ref in register.copy().items():
            if id(ref) not in kept and "<locals>" in (ref.attribute or "<locals>"):
                register.pop(key, None)
    for path in declared.declared_classes().keys() - classes:
        if "<locals>" in path:
            declared._classes.pop(path, None)
