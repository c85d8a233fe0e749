"""A run of a benchmark rewrites its own results in the manual, and nothing else."""

import shutil
import subprocess
import sys

import pytest

from benchmarks.__main__ import BENCHMARKS
from benchmarks.harness import compare, results_page
from benchmarks.harness.round_trips import Message, sequential
from dref_django import __version__
from tests.support.examples import ROOT

TABLE = "| lock | ratio |\n|---|---|\n| ours | 9.99 |\n"


@pytest.fixture
def copy(tmp_path):
    return shutil.copyfile(ROOT / "docs/internals/benchmarks.md", tmp_path / "benchmarks.md")


def test_every_section_has_one_benchmark():
    names = [name for page in results_page.PAGES for name in results_page.benchmarks_in(page)]
    assert len(set(names)) == sum(page.read_text().count("\n### ") for page in results_page.PAGES)
    assert set(names) <= set(BENCHMARKS)


def test_run_keeps_the_result_that_opens_a_chapter(copy):
    before, heading, _ = copy.read_text().partition("### Many workers\n")
    assert before.partition("\n## Your site as a whole\n")[2].strip()

    results_page.write(copy, "workers", "How fast is a page?", TABLE)

    assert copy.read_text().startswith(f"{before}{heading}\n{TABLE}")


def test_run_keeps_the_other_sections_and_the_explanations(copy):
    before, heading, rest = copy.read_text().partition("### Free locks\n")
    explanation = rest.partition("Measured by")[2].partition("\n")[2]

    results_page.write(copy, "locks", "What does a lock cost?", TABLE)

    text = copy.read_text()
    assert text.endswith(explanation)
    *kept, measured = text.removesuffix(explanation).splitlines(keepends=True)
    assert "".join(kept) == f"{before}{heading}\n{TABLE}\n"
    assert measured.startswith("Measured by `python -m benchmarks locks` on 20")
    assert f"with dref_django {__version__}" in measured


@pytest.mark.parametrize(("is_duration", "ratio"), [(False, "4.00"), (True, "0.25")])
def test_ratio_is_a_speed_for_rates_and_for_durations(capsys, is_duration, ratio):
    compare("writes", {"peer": lambda: 10, "ours": lambda: 40}, rounds=3, is_duration=is_duration)
    ours = capsys.readouterr().out.strip().splitlines()[-1]
    assert ours.replace("|", " ").split() == ["ours", "40", ratio]


@pytest.mark.parametrize(
    ("requests", "replies", "trips"),
    [
        pytest.param([0, 2, 4], [1, 3, 5], 3, id="one after the other"),
        pytest.param([0, 0.1, 0.2], [1, 1.1, 1.2], 1, id="together"),
        pytest.param([0, 50], [20, 51], 2, id="slow client and server"),
        pytest.param([0], [1, 3], 1, id="reply in two parts"),
        pytest.param([0, 2], [1], 1, id="request without a reply"),
        pytest.param([-2, 0, 98.5], [-1, 1, 99.5], 1, id="outside the period"),
    ],
)
def test_only_sequential_round_trips_count(requests, replies, trips):
    """Each message is sent at the given time, and travels for one second."""
    messages = [Message(sent, sent + 1, is_request=True) for sent in requests]
    messages += [Message(sent, sent + 1, is_request=False) for sent in replies]
    assert sequential(messages, began=0, ended=100) == trips


def test_benchmark_without_a_section_is_refused_before_it_runs():
    command = [sys.executable, "-m", "benchmarks", "--write", "deadlines"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (2, "")
    assert "no page has a section for deadlines" in done.stderr
