"""The first example on each main topic works every time, as written, on every backend."""

import gc
import queue

import pytest

from tests.support.examples import BLOCK, ROOT
from tests.support.own_logs import own_logs  # noqa: F401
from tests.support.patience import PATIENCE

pytestmark = pytest.mark.usefixtures("any_backend")

TIMES = 50


def examples(page, heading="# "):
    text = (ROOT / "docs/guide" / page).read_text()
    return [compile(code, page, "exec", dont_inherit=True) for _, code in BLOCK.findall(text[text.index(heading) :])]


@pytest.fixture
def run():
    """Runs examples in a new namespace, and returns it. What they print goes into the queue `printed`."""
    names = {}

    def run(*codes):
        printed = queue.SimpleQueue()
        names.clear()
        names.update(__name__=__name__, print=printed.put, printed=printed)
        for code in codes:
            exec(code, names)  # noqa: S102
        return names

    yield run
    names.clear()
    gc.collect()  # a ref is declared for as long as it exists, and later tests may use its name


def test_refs(run):
    declaration, use, *_ = examples("refs.md")
    assert [run(declaration, use)["visits"].get() for _ in range(TIMES)] == list(range(1, TIMES + 1))


def test_callbacks(run):
    codes = examples("watching.md")[:1]
    for _ in range(TIMES):
        names = run(*codes)
        with names["banner_changed"]:
            assert names["printed"].get(timeout=PATIENCE) == "Sale!"


def test_streams(run):
    codes = examples("watching.md")
    for _ in range(TIMES):
        assert run(*codes)["change"].value == "Sale!"


def test_locks(run):
    first = examples("locks.md")[0]
    tokens = [run(first)["held"].token for _ in range(TIMES)]
    assert tokens == sorted(set(tokens))


def test_elections(run):
    first = examples("coordination.md", "## Elections")[0]
    for _ in range(TIMES):
        assert run(first)["printed"].get_nowait() is None  # the leader has resigned


def test_logs(run):
    first = examples("logs.md")[0]
    assert [run(first)["position"].number for _ in range(TIMES)] == list(range(1, 2 * TIMES, 2))
