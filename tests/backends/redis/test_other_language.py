"""The recipe for other languages in docs/internals/format.md, run from Node as it is printed."""

import re
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from dref_django import Counter, DRef
from dref_django.core.commands import Read, Scan, Write
from tests.support.examples import ROOT
from tests.support.kinds import installed
from tests.support.patience import FOR_EVER, PATIENCE

NODE = shutil.which("node")
pytestmark = pytest.mark.skipif(NODE is None, reason="needs Node, which .ci/run installs")
NAME = "visits {100%} ü"


@pytest.fixture
def node(backend, redis_server):
    """Runs a program after the recipe, and returns its result as text."""
    page = (ROOT / "docs/internals/format.md").read_text()
    lua, js = (re.search(f"```{language}\n(.*?)```", page, re.DOTALL)[1] for language in ("lua", "js"))
    js = js.replace("dref", backend.params.key_prefix) + f"const name = {NAME!r};"
    command = [NODE, Path(__file__).with_name("other_language.js"), str(urlsplit(redis_server.url).port), lua, js]

    def run(program):
        return subprocess.check_output([*command, program], text=True, timeout=PATIENCE).strip()

    with installed(backend):
        yield run


@pytest.mark.trial
def test_both_languages_count_together_and_a_watcher_sees_each_step(node, backend):
    visits = Counter(NAME)
    with visits.changes(every=True, timeout=PATIENCE) as changes, ThreadPoolExecutor() as pool:
        next(changes)
        assert node("return increment(name)") == "1"
        counting = pool.submit(node, "for (let n = 0; n < 50; n++) await increment(name)")
        for _ in range(50):
            visits.increment()
        counting.result()
        seen = [next(changes) for _ in range(101)]
    assert [(change.value, change.gap) for change in seen] == [(number, False) for number in range(1, 102)]
    assert node("return get(name)") == "101"
    assert [row.name for row in backend.execute([Scan("visits")])[0].page] == [NAME]


def test_addition_keeps_the_time_to_live_and_all_64_bits(node, backend):
    Counter(NAME).set(2**62, ttl=FOR_EVER)
    assert node("return increment(name, -1)") == str(2**62 - 1)
    (read,) = backend.execute([Read(NAME)])
    assert (read.data, 0 < read.left <= FOR_EVER * 1e6) == (2**62 - 1, True)


def test_expired_or_deleted_count_starts_anew(node, backend):
    backend.execute([Write(NAME, 100, ttl=1)])
    assert node("return [await get(name), await increment(name)]") == ",1"
    assert backend.execute([Read(NAME)])[0].left is None
    Counter(NAME).delete()
    assert node("return [await get(name), await increment(name, 2)]") == ",2"
    assert Counter(NAME).increment() == 3


def test_values_are_set_and_wrong_additions_change_nothing(node):
    ref = DRef(NAME)
    assert node("await setInteger(name, 7); return increment(name, 1.5)").startswith("ERR not an integer")
    assert ref.get() == 7
    assert "holds no integer" in node("await setBytes(name, Buffer.from([0xa2, 104, 105])); return increment(name)")
    assert ref.get() == "hi"
