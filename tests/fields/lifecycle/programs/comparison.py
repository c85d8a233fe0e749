"""Compares the results of one program on columns and on ref fields."""

import itertools

from django.core.exceptions import ObjectDoesNotExist, ValidationError
from django.db import DatabaseError, connections

from dref_django.fields import UnsavedRow

from .columns import Columns
from .steps import Ended, Refs, keys

DJANGO_ERRORS = (DatabaseError, ObjectDoesNotExist, ValidationError, ValueError)


class Comparison:
    """One run of a program. `allow` is called with the name of each difference that the run relies on."""

    def __init__(self, database, allow):
        key = next(keys)
        self.columns = Columns(database, key, allow)
        self.refs = Refs(database, key)

    def run(self, steps):
        """Raises AssertionError if the results differ. Returns whether the program can be extended."""
        # One side after the other, because they share the connection and so its transaction.
        try:
            expected = list(self._expect(steps))
        finally:
            self.columns.close()
        try:
            return self._check(expected) and len(expected) > len(steps)
        finally:
            self.refs.close()

    def _expect(self, steps):
        """Yields each step with the error that it must raise, whether it may be refused, and what it leaves."""
        columns = self.columns
        connection = connections[columns.database]
        yield None, None, False, self._snapshot()
        for step in [*steps, "commit"]:
            is_plain = columns.is_plain(columns.row)
            error = None
            try:
                getattr(columns, step)()
            except Ended:
                return
            except DJANGO_ERRORS as raised:
                if columns.block is not None and (isinstance(raised, DatabaseError) or connection.needs_rollback):
                    return
                error = type(raised)
            columns.after_step()
            yield step, error, not is_plain, self._snapshot()

    def _snapshot(self):
        columns = self.columns
        table = [[columns.possible(each) for each in values] for values in columns.stored.values()]
        shown = [
            ([columns.possible(each) for each in columns.shown(row)], row.origin in columns.stored or row.is_deleted)
            for row in columns.instances()
        ]
        return table, shown, columns.has_lost_rows

    def _check(self, expected):
        refs = self.refs
        for (*_, before), (step, error, may_refuse, _) in itertools.pairwise(expected):
            if step == "commit":
                self._compare(*before)
            try:
                getattr(refs, step)()
            except UnsavedRow:
                assert may_refuse or error, f"{step} was refused"
                if not connections[refs.database].needs_rollback:
                    self._compare_table(before[0])
                return False
            except DJANGO_ERRORS:
                if error is None:
                    raise
            else:
                assert error is None, f"{step} did not raise {error}"
        self._compare(*expected[-1][-1])
        return True

    def _compare(self, table, shown, has_lost_rows):
        for row, (values, is_known) in zip(self.refs.instances(), shown, strict=True):
            try:
                found = self.refs.shown(row)
            except UnsavedRow:
                assert has_lost_rows or not is_known, "an instance has lost its values"
            else:
                assert _fits(found, values), f"an instance shows {found}, not {values}"
        self._compare_table(table)

    def _compare_table(self, table):
        found = self.refs.table()
        is_same = len(found) == len(table) and all(map(_fits, found, table))
        assert is_same, f"the rows have {found}, not {table}"


def _fits(values, possible):
    return all(value in each for value, each in zip(values, possible, strict=True))
