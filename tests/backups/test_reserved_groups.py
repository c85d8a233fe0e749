"""One table says what backups do with the records that we store ourselves."""

import re
from pathlib import Path

import dref_django
from dref_django import Counter
from dref_django.backends.flows import drive
from dref_django.core.reserved import GROUPS
from dref_django.refs import refresh_writes
from tests.management.conftest import dref

NAMING = re.compile(
    r"""(?:(?:GROUP|STORE|FIELDS): Final = |grouped\([^()\n]*, )"(dref\.[a-z.]+)"|"""
    r'"(dref\.[a-z.]+)" \+ GROUP_SEPARATOR|PREFIX: Final = "(dref\.[a-z.]+):"|RESERVED \+ "([a-z.]+)'
)


def test_every_group_that_the_source_names_has_a_row():
    source = "".join(path.read_text() for path in Path(dref_django.__file__).parent.rglob("*.py"))
    named = {"dref." + "".join(found).removeprefix("dref.") for found in NAMING.findall(source)}
    only_watched = {"dref.changed", "dref.column", "dref.flag", "dref.part"}
    assert (named - only_watched) | {"dref.logs", "dref.logs.consumed"} == set(GROUPS)


def test_the_echo_of_a_refresh_is_not_saved(new_store, file):
    backend = new_store()
    Counter("visits").increment()
    drive(backend, refresh_writes.note("visits", 1))
    assert "1 saved" in dref("backup", str(file)).out
    new_store(codec="json")
    assert dref("restore", str(file)).code == 0
