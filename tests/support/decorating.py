"""Decorates a function as the top level of a module does."""

from types import FunctionType


def job(request):
    return "done"


async def async_job(request):
    return "done"


def define(*decorators, like=job):
    """Defines a copy of `like` in a new module "shop", below `decorators`. Its name is bound last, as by `def`."""
    namespace = {"__name__": "shop"}
    function = FunctionType(like.__code__, namespace, argdefs=like.__defaults__)
    for decorator in reversed(decorators):
        function = decorator(function)
    namespace[like.__name__] = function
    return function
