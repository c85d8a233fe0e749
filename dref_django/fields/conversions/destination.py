"""Finds the refs that a migration copies a column to, under the names that they have at that step."""

import logging
from collections.abc import Iterable
from typing import Any, NamedTuple

from dref_django import backends
from dref_django.core.commands import Read, Reply
from dref_django.fields import names
from dref_django.fields.databases.ownership import ADVICE, Ownership
from dref_django.fields.databases.records import RECORDS
from dref_django.fields.definitions import DRefField
from dref_django.refs.catalog import checked

logger = logging.getLogger("dref_django")


class Destination(NamedTuple):
    """A ref field, with the label under which its values are stored at one step of `migrate`.

    That may not be the field's label in the code, because a later migration may rename the field.
    """

    field: DRefField[Any]
    label: names.Label
    was_empty: bool
    """Whether the table had no rows when `migrate` began, so that any it has now come from migrations."""
    lacks_copy: bool = False
    """Whether the database is a copy with a new store, which lacks the values that `CopyToRefs` has written."""

    def name(self, pk: Any, alias: str) -> str:
        pattern = names.namespace(self.field.owner, alias) + self.field.pattern.under(self.label)
        return checked(pattern.replace("{pk}", names.pk_text(self.field.owner, pk)))

    def returned(self, alias: str) -> str:
        """Returns the name of the entry whose version says when the `CopyToRefs` migration was last reversed."""
        return f"{RECORDS}returned/{names.namespace(self.field.owner, alias)}{self.label}"

    def read(self, keys: Iterable[Any], alias: str) -> dict[Any, Reply]:
        reads = {pk: Read(self.name(pk, alias)) for pk in keys}
        replies = backends.get_backend(self.field.ref_using).execute(list(reads.values())) if reads else []
        return dict(zip(reads, replies, strict=True))

    def existing(self, keys: list[Any], alias: str) -> dict[Any, Reply]:
        """Reads the refs of the rows `keys`, and returns {primary key: reply} for those with a value. Also tries the
        field's current name: if the database comes from an old dump, the refs were renamed already."""
        destinations = [self._replace(label=label) for label in dict.fromkeys([self.label, self.field.pattern.label])]
        return {
            pk: reply for each in destinations for pk, reply in each.read(keys, alias).items() if reply.data is not None
        }

    def may_write(self, alias: str) -> bool:
        """Whether the database `alias` may write the field's refs.

        If another database owns them, it raises `CommandError`, or returns False if `migrate` found the table empty.
        """
        ownership = Ownership(self.field, alias)
        if not ownership.is_foreign(has_rows=not self.was_empty):
            return True
        if not self.was_empty:
            ownership.require()
        logger.warning("dref: nothing is copied to %s, whose values belong to another database. %s", self.field, ADVICE)
        return False
