"""Converters of list, tuple, set, frozenset, dict and frozendict.

A typed tuple or set is stored as a plain array (a set's in a stable order), since the type says what it is.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final

from .converter import ANY, Conversion, Converter, Keep, converter_of, unchanged
from .errors import Refused, describe, key_step

_ARRAYS: Final = (list, tuple, set, frozenset)
"""Stored types that can be read as a tuple or set. All but `list` come from writes while the ref was untyped."""


def array_converter(title: str, kind: Any, item: Converter, encode: Callable[[object], bytes]) -> Converter:
    """Returns the converter for a list, tuple, set or frozenset of any length, whose items `item` converts."""
    keeps = {list: _keep_items(item, encode, positional=kind in (list, tuple))} if item.keeps else {}
    if kind is list:
        return converter_of(title, {list: item.lower.each}, {list: item.lift.each}, keeps)
    lifts = dict.fromkeys(_ARRAYS, lambda plain: kind(item.lift.each(plain)))
    if kind is tuple:
        return converter_of(title, {tuple: item.lower.each}, lifts, keeps)
    # str and int items are sorted by value, all others by their encoded bytes.
    order = None if item.lower.by_type in ({str: unchanged}, {int: unchanged}) else encode
    if order is not None:
        lifts = dict.fromkeys(_ARRAYS, lambda plain: kind(map(_hashable, item.lift.each(plain))))
    return converter_of(title, {kind: lambda value: sorted(item.lower.each(value), key=order)}, lifts, keeps)


def _hashable(value: Any) -> Any:
    """Restores the frozendicts in an item of a set. One whose type isn't declared is read as a dict."""
    if type(value) is dict:
        return frozendict({key: _hashable(item) for key, item in value.items()})
    return tuple(map(_hashable, value)) if type(value) is tuple else value


def fixed_tuple_converter(title: str, items: list[Converter]) -> Converter:
    def convert(conversions: list[Conversion], values: Any) -> list[Any]:
        if len(values) != len(items):
            raise Refused(f"expected {title}, got {len(values)} items")
        result: list[Any] = []
        for conversion, value in zip(conversions, values, strict=True):
            try:
                result.append(conversion(value))
            except Refused as refused:
                raise refused.under(f"[{len(result)}]") from None
        return result

    def keep(new: list[Any], stored: list[Any]) -> list[Any]:
        if len(new) != len(stored):
            return new
        return [item.keep(*pair) for item, *pair in zip(items, new, stored, strict=True)]

    lowers, lifts = [item.lower for item in items], [item.lift for item in items]
    return converter_of(
        title,
        {tuple: lambda value: convert(lowers, value)},
        dict.fromkeys((list, tuple), lambda plain: tuple(convert(lifts, plain))),
        {list: keep},
    )


def dict_converter(title: str, keys: Converter, items: Converter, any_keys: bool) -> Converter:
    """Returns the object that converts a dict to and from the form in which it is stored.

    If the dict declares a key type that the codec's maps do not support, it is stored as [key, value] pairs.
    """
    stored_keys = keys.lift.by_type.keys()
    fits = stored_keys.isdisjoint({list, dict}) if any_keys else stored_keys <= {str}
    if keys is not ANY and not fits:
        return _pairs_converter(title, keys, items)

    def converter(key_of: Conversion, item_of: Conversion) -> Callable[[dict[Any, Any]], dict[Any, Any]]:
        def convert(value: dict[Any, Any]) -> dict[Any, Any]:
            if key_of.changes_none(value) and item_of.changes_none(value.values()):
                return value
            return dict(_converted(value.items(), key_of, item_of))

        return convert

    def keep(new: dict[Any, Any], stored: dict[Any, Any]) -> dict[Any, Any]:
        return {key: items.keep(item, stored.get(key)) for key, item in new.items()}

    lower, lift = converter(keys.lower, items.lower), converter(keys.lift, items.lift)
    return converter_of(title, {dict: lower}, {dict: lift}, {dict: keep} if items.keeps else {})


def frozendict_converter(of_dict: Converter) -> Converter:
    """Returns a converter that stores what `of_dict` stores, and reads it as a frozendict."""
    lifts = dict.fromkeys(of_dict.lift.by_type, lambda plain: frozendict(of_dict.lift(plain)))
    return converter_of(of_dict.title, of_dict.lower.by_type, lifts, of_dict.keeps)


def _pairs_converter(title: str, keys: Converter, items: Converter) -> Converter:
    def lift(plain: list[Any]) -> dict[Any, Any]:
        if not all(type(pair) is list and len(pair) == 2 for pair in plain):
            raise Refused(f"expected {title} as a list of [key, value] pairs, got {describe(plain)}")
        return dict(_converted(plain, keys.lift, items.lift))

    def keep(new: list[Any], stored: list[Any]) -> list[Any]:
        found = {repr(key): item for key, item in stored}
        return [[key, items.keep(item, found.get(repr(key)))] for key, item in new]

    return converter_of(
        title,
        {dict: lambda value: [list(pair) for pair in _converted(value.items(), keys.lower, items.lower)]},
        {list: lift},
        {list: keep} if items.keeps else {},
    )


def _converted(pairs: Iterable[Any], key_of: Conversion, item_of: Conversion) -> list[tuple[Any, Any]]:
    result = []
    for key, item in pairs:
        try:
            result.append((key_of(key), item_of(item)))
        except Refused as refused:
            raise refused.under(key_step(key)) from None
    return result


def _keep_items(item: Converter, encode: Callable[[object], bytes], *, positional: bool) -> Keep:
    """Returns a function that preserves the unknown fields of a list's items when the stored list is updated.

    A new item matches the stored item with equal known fields, at any index. With `positional` and an unchanged
    length, a changed item matches the stored item at its index, unless that moved.
    """

    def keep(new: list[Any], stored: list[Any]) -> list[Any]:
        known = item.lower.each(item.lift.each(stored))
        if known == stored:
            return new
        places: dict[bytes, list[int]] = {}
        for place, old in enumerate(known):
            places.setdefault(encode(old), []).append(place)
        origins = [found.pop(0) if (found := places.get(encode(value))) else None for value in new]
        if positional and len(new) == len(stored):
            moved = set(origins)
            origins = [
                place if origin is None and place not in moved else origin for place, origin in enumerate(origins)
            ]
        pairs = zip(new, origins, strict=True)
        return [value if origin is None else item.keep(value, stored[origin]) for value, origin in pairs]

    return keep
