"""Reads from the text of an INSERT, UPDATE or DELETE which of its parameters limit or set which columns.

An execute wrapper gets only the text, not Django's query object. This module knows the shapes that Django's compilers
write, and gives up on all others.
"""

import re
from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Any, Final, NamedTuple

LONGEST_CACHED: Final = 4000
"""Longer statements, as those of `bulk_create()`, rarely come twice."""

_TOKEN: Final = re.compile(r"""'[^']*'|"[^"]*"|`[^`]*`|%[%s]|--|/\*|\w+|\S""")
_MAY_HIDE_ANYTHING: Final = frozenset({";", "--", "/*", "$", "#"})
_NOT_ONLY_AND: Final = frozenset({"OR", "XOR", "|", "BETWEEN", "CASE", "SELECT"})

type Tokens = list[Any]
"""Strings for words and signs, integers for the positions of parameters, and a list for each pair of parentheses."""
type Positions = list[int | None]
"""Positions of parameters. None stands for NULL."""


class Shape(NamedTuple):
    """What a statement says about its rows. Columns have their quoted names."""

    params: int
    """How many parameters the statement takes."""
    limited: Mapping[str, Positions]
    """The values of which each changed row has one: before an UPDATE or DELETE, or after an INSERT."""
    assigned: Mapping[str, Positions] = frozendict()
    """The columns that an UPDATE sets. An expression has no positions."""
    is_insert: bool = False
    has_arrays: bool = False
    """Whether each parameter is a list with the values of all rows."""


def shape_of(sql: str, table: str, columns: frozenset[str]) -> Shape | None:
    """Returns the shape of a write to the quoted `table`, or None if it is unknown. An INSERT has only `columns`."""
    if len(sql) > LONGEST_CACHED:
        return _read(sql, table, columns)
    return _read_once(sql, table, columns)


def _read(sql: str, table: str, columns: frozenset[str]) -> Shape | None:
    tokens, params = _parsed(sql)
    tokens, _ = _partition(tokens, "RETURNING")
    words = _words(tokens)
    if "REPLACE" in words:
        return None
    match tokens:
        case ["INSERT", *_] if "UPDATE" not in words:  # an upsert may move a row
            return _of_insert(_partition(tokens, table)[1], columns, params)
        case ["DELETE", "FROM", name, "WHERE", *where] if name == table:
            return Shape(params, dict(_limits(where, table)))
        case ["UPDATE", name, "SET", *rest] if name == table and "FROM" not in words:
            return _of_update(rest, table, params)
    return None


_read_once: Final = lru_cache(1024)(_read)


def _of_insert(tokens: Tokens, columns: frozenset[str], params: int) -> Shape | None:
    if tokens[-4:] == ["ON", "CONFLICT", "DO", "NOTHING"]:
        tokens = tokens[:-4]
    match tokens:
        case [list(names), "VALUES", *rest] if all(isinstance(row, list) for row in rest[::2]):
            rows = [_split(row) for row in rest[::2]]
        case [list(names), "SELECT", "*", "FROM", "UNNEST", list(arrays)]:
            rows = [[array[0] for array in _split(arrays)]]  # PostgreSQL's bulk insert has `(%s)::bigint[]`
        case _:
            return None
    names = names[::2]
    if any(len(row) != len(names) for row in rows):
        return None
    limited = {name: _positions([row[names.index(name)] for row in rows]) for name in columns if name in names}
    return Shape(params, limited, is_insert=True, has_arrays="UNNEST" in tokens)


def _of_update(tokens: Tokens, table: str, params: int) -> Shape | None:
    assignments, where = _partition(tokens, "WHERE")
    assigned = {}
    for assignment in _split(assignments):
        match assignment:
            case [str(column), "=", *value] if column[0] == table[0]:  # an unquoted name may be any column
                assigned[column] = _positions([value])
            case _:
                return None
    return Shape(params, dict(_limits(where, table)), assigned)


def _limits(where: Tokens, table: str) -> Iterator[tuple[str, Positions]]:
    """Yields the columns that a condition limits by `=`, `IN` or `IS NULL`, joined only by `AND`."""
    if not _NOT_ONLY_AND.isdisjoint(_words(where)):
        return
    for condition in _split(where, "AND"):
        match condition:
            case [list(inner)]:
                yield from _limits(inner, table)
            case [name, ".", str(column), "=", int(position)] if name == table:
                yield column, [position]
            case [name, ".", str(column), "IS", "NULL"] if name == table:
                yield column, [None]
            case [name, ".", str(column), "IN", list(values)] if name == table:
                yield column, _positions(_split(values))


def _positions(values: list[Tokens]) -> Positions:
    """Returns the positions of values that are all parameters or NULL, or else []."""
    positions: Positions = []
    for value in values:
        match value:
            case [int(position)]:
                positions.append(position)
            case ["NULL"]:
                positions.append(None)
            case _:
                return []
    return positions


def _parsed(sql: str) -> tuple[Tokens, int]:
    """Returns the statement's tokens and its number of parameters. There are no tokens if it may hide anything."""
    open_lists: list[Tokens] = [[]]
    params = 0
    for piece in _TOKEN.findall(sql):
        if piece == "%s":
            open_lists[-1].append(params)
            params += 1
        elif piece == "(":
            open_lists.append([])
            open_lists[-2].append(open_lists[-1])
        elif piece == ")" and len(open_lists) > 1:
            open_lists.pop()
        elif piece == ")" or piece in _MAY_HIDE_ANYTHING:
            return [], 0
        else:
            open_lists[-1].append(piece)
    return open_lists[0], params


def _words(tokens: Tokens) -> set[str]:
    """Returns the words outside parentheses, in upper case."""
    return {token.upper() for token in tokens if isinstance(token, str)}


def _partition(tokens: Tokens, word: str) -> tuple[Tokens, Tokens]:
    if word not in tokens:
        return tokens, []
    index = tokens.index(word)
    return tokens[:index], tokens[index + 1 :]


def _split(tokens: Tokens, separator: str = ",") -> list[Tokens]:
    parts: list[Tokens] = [[]]
    for token in tokens:
        if token == separator:
            parts.append([])
        else:
            parts[-1].append(token)
    return parts
