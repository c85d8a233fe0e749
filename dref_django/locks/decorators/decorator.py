"""Implements `@lock` as a decorator, including lock names that depend on the function's arguments."""

import functools
import logging
import re
import string
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from types import BuiltinFunctionType, FunctionType, MethodType
from typing import Any, Final

from dref_django.core.concurrency.user_functions import finished_result, refuse_generator
from dref_django.core.introspection.agent_proxies import behind_proxies
from dref_django.core.introspection.decorator_order import refuse_if_registered
from dref_django.core.introspection.signatures import signature_of
from dref_django.exceptions import LockTimeout
lazy from dref_django.locks.lock import Lock

from . import method_decorator
from .names import NameTemplate

logger = logging.getLogger("dref_django")

Namer = Callable[[tuple[Any, ...], Mapping[str, Any]], str]
"""A function that computes a lock's name from the positional and keyword arguments of one call."""

FUNCTIONS: Final = (FunctionType, BuiltinFunctionType, MethodType)

_BRACES: Final = re.compile(r"\{\{|\}\}|\{(?P<argument>\w+)(?:[.\[!:][^{}]*)?\}|[{}]")


def is_name_function(function: Callable[..., Any]) -> bool:
    """Whether `lock(function)` takes its name from `function` instead of decorating it. True only for a lambda."""
    return getattr(function, "__name__", "") == "<lambda>"


def decorated[**P](lock: Lock[Any], function: Callable[P, Any]) -> Callable[P, Any]:
    """Wraps the function so that each call holds the lock."""
    refuse_if_registered("a lock", function)
    if method_decorator.instance_of(function) is None:
        lock_for = _chooser(lock, function)
    else:
        lock_for = functools.partial(_lock_of_method, lock, function)
    if method_decorator.is_async(function):

        @functools.wraps(function)
        async def aguarded(*args: P.args, **kwargs: P.kwargs) -> Any:
            entered = False
            try:
                async with lock_for(args, kwargs):
                    entered = True
                    return finished_result("lock", await function(*args, **kwargs))
            except LockTimeout as error:
                if entered or lock.otherwise == "raise":
                    raise
                _log_skip(function, error)
                return None

        return aguarded

    @functools.wraps(function)
    def guarded(*args: P.args, **kwargs: P.kwargs) -> Any:
        entered = False
        try:
            with lock_for(args, kwargs):
                entered = True
                return finished_result("lock", function(*args, **kwargs))
        except LockTimeout as error:
            if entered or lock.otherwise == "raise":
                raise
            _log_skip(function, error)
            return None

    return guarded


def _log_skip(function: Callable[..., Any], error: LockTimeout) -> None:
    name = getattr(function, "__qualname__", "a function")  # a method may wrap a callable that has no name
    logger.info("dref: a call of %s was skipped: %s", name, str(error))


def _lock_of_method(lock: Lock[Any], method: Callable[..., Any], args: Any, kwargs: Mapping[str, Any]) -> Lock[Any]:
    """Returns the lock for one call of a method that is decorated through Django's `method_decorator`.

    The name may use any keyword argument of the call, because `dispatch` gets those of the URL in `**kwargs`.
    """
    return _chooser(lock, method, kwargs)(args, kwargs)


def _chooser(
    lock: Lock[Any], function: Callable[..., Any], keywords: Collection[str] = ()
) -> Callable[[Any, Mapping[str, Any]], Lock[Any]]:
    """Returns a function that picks the lock for a call of the decorated `function`, given its args and kwargs.

    The lock's name may also use the keyword arguments in `keywords`. Where possible each call gets its own lock object,
    so that nothing keeps the lock alive after a task's time limit interrupts the call.
    """
    templates = [_template(name, function, keywords) for name in lock.names]
    if lock.name_function is None and not any(map(_fields, templates)):
        names = tuple(each.format() for each in templates) or (method_decorator.dotted_path(function),)
        named = lock if names == lock.names else lock.renamed(*names)
        if named.reentrant or len(named.names) > 1:
            return lambda args, kwargs: named
        return lambda args, kwargs: named.renamed(named.names[0])
    if len(templates) > 1:
        raise TypeError("With several lock names, none may depend on arguments; use a with block.")
    name_for = _name_from_arguments(function, lock.name_function or templates[0], keywords)
    return lambda args, kwargs: lock.renamed(name_for(args, kwargs))


def namer(name: str, function: Callable[..., Any]) -> Namer | str:
    """Returns a function that fills a call's arguments into the template `name`, or a string if it has no fields."""
    if method_decorator.instance_of(function) is not None and _has_fields(name):
        return functools.partial(_name_of_method, name, function)
    template = _template(name, function)
    return _name_from_arguments(function, template) if _fields(template) else template.format()


def _name_of_method(name: str, method: Callable[..., Any], args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
    """Returns `name` filled with the arguments of one call of a method under Django's `method_decorator`."""
    return _name_from_arguments(method, _template(name, method, kwargs), kwargs)(args, kwargs)


def _has_fields(name: str) -> bool:
    with suppress(ValueError):  # a brace without its partner
        return bool(_fields(name))
    return False


def names_argument(name: str, function: Callable[..., Any]) -> bool:
    """Whether `name` contains a placeholder, such as "{order_id}", for a parameter of the function."""
    if "{" in name:
        with suppress(ValueError):  # a brace without its partner, or a built-in function without a signature
            return any(field in signature_of(function).parameters for field in _fields(name))
    return False


def _name_from_arguments(
    function: Callable[..., Any], source: str | Callable[..., Any], keywords: Collection[str] = ()
) -> Namer:
    compute = NameTemplate(source).fill if isinstance(source, str) else source
    wanted = _fields(source) if isinstance(source, str) else list(signature_of(source).parameters)
    signature = signature_of(function)
    if missing := [name for name in wanted if name not in signature.parameters and name not in keywords]:
        raise TypeError(
            f"The lock's name depends on {', '.join(missing)}: not an argument of {function.__qualname__}()."
        )
    instance = method_decorator.missing_arguments(function, signature)

    def name_for(args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
        call = signature.bind(*instance, *args, **kwargs)
        call.apply_defaults()
        values = {**kwargs, **call.arguments}
        return compute(**{name: values[name] for name in wanted})

    return name_for


def _template(name: str, function: Callable[..., Any], keywords: Collection[str] = ()) -> str:
    """Returns the name as a format string whose fields are arguments of the function: "order:{order_id}"."""
    if "{" not in name:
        return name.replace("}", "}}")
    arguments = dict.fromkeys([*signature_of(function).parameters, *keywords])
    with suppress(ValueError):  # a brace without its partner
        if all(field in arguments for field in _fields(name)):
            return name
    raise TypeError(
        f"Braces in the name {name!r} match no argument of the decorated function, whose arguments are: "
        f"{', '.join(arguments) or 'none'}. If they are text, write {_escaped(name, arguments)!r}, which keeps the "
        "name that is in use. Otherwise correct the placeholder. That is a new name, under which once() repeats its "
        "earlier runs."
    )


def _escaped(name: str, arguments: Collection[str]) -> str:
    """Returns the template that gives `name` with only the placeholders for `arguments` filled in."""

    def escape(match: re.Match[str]) -> str:
        if match["argument"] in arguments or match[0] in ("{{", "}}"):
            return match[0]
        return _doubled(match[0])

    if any(match["argument"] in arguments for match in _BRACES.finditer(name)):
        return _BRACES.sub(escape, name)
    return _doubled(name)


def _doubled(text: str) -> str:
    return text.replace("{", "{{").replace("}", "}}")


def _fields(template: str) -> list[str]:
    """Returns the argument names in a template: "order:{order.pk}" gives ["order"]."""
    fields = [field for _, field, _, _ in string.Formatter().parse(template) if field is not None]
    return [field.partition(".")[0].partition("[")[0] for field in fields]


def refuse_unguardable(function: Any) -> None:
    """Raises TypeError unless `function` is a plain function or method, whose body runs during its call."""
    function = behind_proxies(function)
    kind = type(function)  # isinstance() would make a Celery task load all others
    if kind in (classmethod, staticmethod):
        raise TypeError(f"@lock guards a function, not a {kind.__name__}: put @{kind.__name__} above @lock.")
    is_function = kind in FUNCTIONS or method_decorator.is_method_partial(function)
    if not is_function or hasattr(function, "delay"):
        raise TypeError(
            f"@lock guards a function, not a {kind.__name__}. For a task, put @lock below the task decorator "
            "(@shared_task, @task, @job): the worker runs only what is below it."
        )
    refuse_generator("lock", function)
