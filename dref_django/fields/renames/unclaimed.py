"""Finds unclaimed values: stored values that seem to be those of a field or class attribute under a former name.

Refs may have any name, and most are not declared. So a name counts only if it differs from a declared one in just one
of app, class and attribute, or only in its group, its backend, its key's type, or a second alias of its database.
"""

import re
import shlex
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from itertools import islice
from typing import Any, Final, NamedTuple

from django.apps import apps
from django.core import checks
from django.core.exceptions import FieldDoesNotExist, ImproperlyConfigured

from dref_django import backends
from dref_django.backends import settings as conf
from dref_django.core.commands import Read, Scan
from dref_django.core.cursors import skip_to
from dref_django.core.names import GROUP_SEPARATOR, is_reserved
from dref_django.exceptions import DRefError
from dref_django.fields import names
from dref_django.fields.definitions import DRefField
from dref_django.fields.names import Label
from dref_django.fields.registry import all_fields
from dref_django.fields.rows.row_refs import RowRef
from dref_django.refs.declared import known_ref
from dref_django.rollouts.flag import ROLLOUTS

from .by_hand import all_refs
from .history import FieldHistory
from .moves import LEAVING

PAGE: Final = 1000
SAMPLE_PAGES: Final = 100
"""The maximum number of scans, of `PAGE` names each, that a sample makes per prefix."""
SAMPLE_PAGES_ALIKE: Final = 10
"""The number of scans within one model after which a sample skips the rest of that model."""
_MODEL: Final = re.compile(r"[^.\x1f]*\.(\w+\.)?")
_NUMBER_OR_UUID: Final = re.compile(r"\d+|[-0-9a-f]{36}")
_LAST: Final = "\U0010ffff"


@dataclass
class Unclaimed:
    """Values left behind after a field or ref has changed its name, group, backend or type of primary key."""

    old: str
    candidates: list[str]
    """The names that the values may belong to now. Empty if no rename helps, as the keys are of a former type."""
    count: int = 0
    group: str | None = None
    """The former group, "" for none, if only that differs."""
    using: tuple[str, str] | None = None
    """The former backend and the present one, if only these differ."""

    @property
    def text(self) -> str:
        if self.using is not None:
            former, present = self.using
            return f"Values of {self.old} are in the backend {former!r}, but not in {present!r} ({self.count} found)."
        if self.group is not None:
            return f"Values of {self.old} are stored under a different group= than it has now ({self.count} found)."
        if not self.candidates:
            return f"Values of {self.old} are stored under primary keys of another type ({self.count} found)."
        return f"Values are stored under {self.old}, but no field or declared ref has that name ({self.count} found)."

    @property
    def hint(self) -> str:
        if self.using is not None:
            name = shlex.quote(self.old)
            move = f"manage.py dref rename {name} {name} --from-backend {shlex.quote(self.using[0])}"
            return (
                f"If its using= has changed, change it back, or move the values: `{move}`. After `dref copy`, add "
                "--keep new, or the counters are added together."
            )
        new = shlex.quote(self.candidates[0]) if len(self.candidates) == 1 else "NEW"
        choice = f" (NEW: {', '.join(self.candidates)})" if new == "NEW" else ""
        command = f"manage.py dref rename {shlex.quote(self.old)}"
        if self.group is not None:
            return f"To move them, run `{command} {new} --from-group {shlex.quote(self.group)}`."
        if not self.candidates:
            return f"Copy each value to the new key of its row. Then delete the old ones: `{command} --discard`."
        if is_column(self.old):
            return f"It is a column now. Copy each value into its row. Then delete the old ones: `{command} --discard`."
        return (
            f"If it was renamed, move the values: `{command} {new}`{choice}. If no code uses them: `{command} "
            "--discard`."
        )


def is_column(label: str) -> bool:
    model, _, field = label.rpartition(".")
    try:
        return bool(apps.get_model(model)._meta.get_field(field).concrete)
    except FieldDoesNotExist, LookupError, ValueError:
        return False


def find(*, sample: bool = False) -> list[Unclaimed]:
    """Returns the values in all backends that a rename seems to have left behind. `sample` limits the names read."""
    found: dict[tuple[object, ...], Unclaimed] = {}
    for using in conf.aliases():
        search = Search(using)
        if not search.has_refs or (sample and backends.get_backend(using).would_create_store()):
            continue
        for _, values in search.names(sample=sample):
            found.setdefault((values.old, values.group), values).count += 1
        for other in conf.aliases():
            with suppress(DRefError, ImproperlyConfigured):  # a backend that this process does not need may be down
                if other != using and not backends.get_backend(other).would_create_store():
                    for values in search.left_in(other, sample=sample):
                        found.setdefault((values.old, values.using), values).count += 1
    return list(found.values())


def check_unclaimed() -> list[checks.CheckMessage]:
    with suppress(DRefError, ImproperlyConfigured):  # the checks of the backend report these
        # docs: `--deploy`: values have a name that no field or declared ref has; see docs/guide/renames.md
        return [checks.Warning(values.text, hint=values.hint, id="dref.W121") for values in find(sample=True)]
    return []


class _Shape(NamedTuple):
    """The form of a field's ref names, with app, model and field as wildcards, to find values under former names."""

    space: str
    template: str
    second_alias: str
    """The alias and a slash if `space` is that of a replica or second alias, else ""."""

    def regex(self) -> re.Pattern[str]:
        text = re.escape(self.template)
        for part in (*Label._fields, "pk"):
            placeholder, chars = re.escape(f"{{{part}}}"), ".*" if part == "pk" else r"\w+"
            text = text.replace(placeholder, f"(?P<{part}>{chars})", 1).replace(placeholder, f"(?P={part})")
        return re.compile(re.escape(self.space) + text, re.DOTALL)


class Search:
    """Finds values that one backend's ref fields and declared refs seem to have left behind under former names."""

    def __init__(self, using: str) -> None:
        self._using = using
        self._attributes = [ref.name for ref in all_refs() if ref.attribute and ref.using == using]
        self._fields = [field for field in all_fields() if field.ref_using == using]
        self.has_refs = bool(self._attributes or self._fields)
        """Whether the backend has anything that could have been renamed. If not, it needs no request."""
        shapes: dict[_Shape, list[DRefField[Any]]] = defaultdict(list)
        for field in self._fields:
            for alias, in_use in names.namespaces(field.owner):
                space = names.own_namespace(field.owner, alias)
                second = "" if space == in_use else alias + names.NAMESPACE_END
                for template in {names.grouped_pattern(*field.pattern.template), names.DEFAULT_PATTERN}:
                    shapes[_Shape(space, template, second)].append(field)
        self._shapes = [(shape, shape.regex(), fields) for shape, fields in shapes.items()]

    def names(self, *, sample: bool = False) -> Iterator[tuple[str, Unclaimed]]:
        """Yields the name of each stored value that a rename seems to have left behind, and its possible new names."""
        for stored, name in self._unknown(self._using, sample):
            if any(known_ref(name, other) is not None for other in conf.aliases() if other != self._using):
                continue  # no rename; `left_in` reports it
            if (values := self._with_former_key(name)) is not None:
                yield stored, values
            elif matches := sorted({*self._as_field(name), *self._as_attribute(name)}):
                best, old, _ = matches[0]
                candidates = [new for distance, same, new in matches if (distance, same) == (best, old)]
                yield stored, Unclaimed(old, candidates)
            elif (values := self._in_other_group(name)) is not None:
                yield stored, values

    def left_in(self, other: str, *, sample: bool) -> Iterator[Unclaimed]:
        """Yields reports of refs that have no value in this backend, but seem to have left one in the backend `other`.

        It looks for ref fields and refs named after class attributes. With `sample`, it scans only part of `other`.
        """
        unknown = self._unknown(other, sample)
        ours = ((stored, ref) for stored, name in unknown if (ref := known_ref(name, self._using)) is not None)
        while page := list(islice(ours, PAGE)):
            replies = backends.get_backend(self._using).execute([Read(stored) for stored, _ in page])
            for (_, ref), reply in zip(page, replies, strict=True):
                if reply.data is None:
                    what = str(ref._field) if isinstance(ref, RowRef) else ref.name.rpartition(GROUP_SEPARATOR)[2]
                    yield Unclaimed(what, [what], using=(other, self._using))

    def _unknown(self, using: str, sample: bool) -> Iterator[tuple[str, str]]:
        """Yields (stored name, ref name) for values in the backend `using` that match no known ref of that backend.

        It scans only the name prefixes where a rename may have left values. With `sample`, it reads only a part.
        """
        prefixes = {shape.space for shape, _, _ in self._shapes}
        if self._attributes:  # a search in one namespace does not read the rows of all others
            prefixes |= {ROLLOUTS, *(name.partition(".")[0] + "." for name in self._attributes)} if prefixes else {""}
        for prefix in [""] if "" in prefixes else sorted(prefixes):
            for stored in self._scan(using, prefix, sample):
                name = stored.removeprefix(ROLLOUTS).removesuffix(LEAVING)
                if not is_reserved(name) and known_ref(name, using) is None:
                    yield stored, name

    def _in_other_group(self, name: str) -> Unclaimed | None:
        group, _, bare = name.rpartition(GROUP_SEPARATOR)
        if any(each.rpartition(GROUP_SEPARATOR)[2] == bare for each in self._attributes):
            return Unclaimed(bare, [bare], group=group)
        for space, regex, field in self._ungrouped:
            group, _, bare = name.removeprefix(space).rpartition(GROUP_SEPARATOR)
            found = regex.fullmatch(bare) if name.startswith(space) else None
            if found and found["pk"] and names.pk_of_text(field.owner, found["pk"]) is not None:
                group = "{pk}".join(group.rsplit(found["pk"], 1))
                if names.NAMESPACE_END not in group:  # else it is of another namespace
                    return Unclaimed(str(field), [str(field)], group=group)
        return None

    def _with_former_key(self, name: str) -> Unclaimed | None:
        for space, regex, field in self._ungrouped:
            group, _, bare = name.removeprefix(space).rpartition(GROUP_SEPARATOR)
            found = regex.fullmatch(bare) if name.startswith(space) and names.NAMESPACE_END not in group else None
            if found and _NUMBER_OR_UUID.fullmatch(found["pk"]) and names.pk_of_text(field.owner, found["pk"]) is None:
                return Unclaimed(str(field.pattern.label), [])
        return None

    @cached_property
    def _ungrouped(self) -> list[tuple[str, re.Pattern[str], DRefField[Any]]]:
        """(prefix, regex, field) for each ref field and each of its namespaces.

        The regex matches the names of the field's refs, without that prefix and without a group.
        """
        return [
            (space, _Shape("", field.pattern.label.fill(field.pattern.template[0]), "").regex(), field)
            for field in self._fields
            for space in {space for _, space in names.namespaces(field.owner)}
        ]

    def _scan(self, using: str, prefix: str, sample: bool) -> Iterator[str]:
        backend, after = backends.get_backend(using), ""
        models: list[str] = []
        while not sample or len(models) < SAMPLE_PAGES:
            (reply,) = backend.execute([Scan(prefix, after, PAGE)])
            yield from (row.name for row in reply.page)
            if not (after := reply.cursor):
                return
            if sample:
                models.append(found[0] if (found := _MODEL.match(after)) else after)
                if models.count(models[-1]) >= SAMPLE_PAGES_ALIKE:
                    after = skip_to(after, models[-1] + _LAST)

    def _as_field(self, name: str) -> Iterator[tuple[int, str, str]]:
        """Yields (distance, former label, current label) for each ref field that may once have had the ref `name`.

        The distance is how many of app, model and field differ from the closest label that the field has or had.
        """
        for shape, regex, fields in self._shapes:
            if (found := regex.fullmatch(name)) is None:
                continue
            parts = found.groupdict()
            key = parts.pop("pk")
            for field in fields:
                old = field.pattern.label._replace(**parts)
                changed = min(_distance(old, label) for label in self._labels[field.pattern.label])
                is_own = shape.template == names.grouped_pattern(*field.pattern.template)
                most = 1 if is_own and len(parts) > 1 else 0
                if changed <= most and names.pk_of_text(field.owner, key) is not None:
                    yield changed, shape.second_alias + (str(old) if is_own else old.fill(shape.template)), str(field)

    def _as_attribute(self, name: str) -> Iterator[tuple[int, str, str]]:
        group, _, old = name.rpartition(GROUP_SEPARATOR)
        parts = tuple(old.split("."))
        if len(parts) == len(Label._fields) and all(part.isidentifier() for part in parts):
            for its_group, _, new in (each.rpartition(GROUP_SEPARATOR) for each in self._attributes):
                if its_group == group and _distance(parts, tuple(new.split("."))) == 1:
                    yield 1, old, new

    @cached_property
    def _labels(self) -> dict[Label, list[Label]]:
        """Maps each field's label to all labels that it has had according to the migrations, including the current."""
        history = FieldHistory()
        labels = [field.pattern.label for field in self._fields]
        return {label: [label, *(rename.old for rename in history.renames(label))] for label in labels}


def _distance(one: tuple[str, ...], other: tuple[str, ...]) -> int:
    return sum(mine != theirs for mine, theirs in zip(one, other, strict=False))
