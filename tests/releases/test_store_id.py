"""Release 0.10.0 creates a store's id with another command than this code does."""

from contextlib import closing

import pytest

from dref_django.backends.identity import store_id
from tests.releases.stores import unpack
from tests.support.children import ROOT, Child
from tests.support.kinds import SERVED, make

PROGRAM = "from tests.releases.new_store import main; main()"


@pytest.fixture(scope="module")
def old_package(tmp_path_factory):
    return unpack("2564ce79", "package", tmp_path_factory.mktemp("release"))


@pytest.mark.trial
@pytest.mark.parametrize("kind", [*SERVED, "cluster"])
@pytest.mark.parametrize("first", ["old", "new"])
def test_old_and_new_processes_that_start_together_agree_on_one_id(first, kind, old_package, request):
    with (
        closing(make(kind, request)) as backend,
        Child(PROGRAM, backend, tree=old_package) as old,
        Child(PROGRAM, backend) as new,
    ):
        assert old.hears("read") == [None, str(old_package / "dref_django/__init__.py")]
        assert new.hears("read") == [None, str(ROOT / "dref_django/__init__.py")]
        ids = []
        for child in {"old": (old, new), "new": (new, old)}[first]:
            child.tell("create")
            ids += child.hears("id")
        assert ids == store_id.lineage(backend) * 2
