"""Which copy of a mirrored value a restore keeps, and when it says that it is in doubt."""

import pytest

from dref_django.core.commands import Reply, Row, Status
from dref_django.fields.mirror.comparison import Pair
from dref_django.fields.mirror.newest_copy import Backup, Copies, Copy, Saved, choose
from dref_django.fields.mirror.restored import Restored

DEFAULT = 0
MISSING = (None, 0)


def choice(column, ref=MISSING, file=None, *, restored=None, left=None, is_store_new=True):
    """Each copy is (value, version). The column is ahead if the ref is missing. The backup is of the time 100."""
    data, version = ref
    pair = Pair("n", 1, *column, Reply(Status.APPLIED, data, version), data or DEFAULT)
    saved = None if file is None else Saved(file[0], Row("n", file[1], 8, left, file[0]))
    chosen = choose(Copies(pair, data is None, restored, saved, DEFAULT), Backup(100, True, is_store_new))
    return chosen.copy, chosen.value, bool(chosen.doubt)


@pytest.mark.parametrize(
    ("copies", "expected"),
    [
        ({"column": (5, 50)}, (Copy.COLUMN, 5, True)),
        ({"column": (5, 150)}, (Copy.COLUMN, 5, False)),
        ({"column": (5, 0)}, (Copy.COLUMN, 5, False)),
        ({"column": (5, 50), "ref": (5, 50)}, (Copy.REF, 5, False)),
        ({"column": (5, 50), "file": (7, 40)}, (Copy.COLUMN, 5, False)),
        ({"column": (5, 0), "file": (7, 60)}, (Copy.FILE, 7, False)),
        ({"column": (DEFAULT, 50), "file": (7, 60)}, (Copy.FILE, 7, False)),
        ({"column": (DEFAULT, 0), "file": (7, 60)}, (Copy.COLUMN, DEFAULT, True)),
        ({"column": (DEFAULT, 0), "file": (DEFAULT, 60), "left": 9}, (Copy.FILE, DEFAULT, False)),
        ({"column": (5, 50), "ref": (5, 50), "file": (5, 50), "left": 9}, (Copy.REF, 5, False)),
        ({"column": (5, 50), "ref": (6, 200), "file": (7, 60)}, (Copy.REF, 6, True)),
        ({"column": (5, 50), "ref": (6, 200), "file": (7, 60), "is_store_new": False}, (Copy.REF, 6, False)),
        ({"column": (5, 70), "ref": (5, 50), "file": (7, 60), "is_store_new": False}, (Copy.REF, 5, False)),
    ],
)
def test_first_restore(copies, expected):
    assert choice(**copies) == expected


@pytest.mark.parametrize(
    ("ref", "file", "expected"),
    [
        ((5, 200), (7, 60), (Copy.FILE, 7, False)),
        ((5, 200), (7, 40), (Copy.REF, 5, False)),
        ((5, 210), (7, 60), (Copy.REF, 5, True)),
        ((4, 190), (7, 60), (Copy.REF, 4, True)),
        ((4, 210), (5, 50), (Copy.REF, 4, False)),
    ],
)
def test_second_restore_replaces_only_a_ref_that_has_not_changed_since_the_first(ref, file, expected):
    assert choice((5, 50), ref, file, restored=Restored(origin=50, value=5, version=200)) == expected
