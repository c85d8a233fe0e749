"""The articles page of the demo: values of two processes on one page, sorted by the database."""

import re

import pytest

from example_project.demo import Demo, Visitor
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

TITLE = re.compile(r'<th scope="row">([^<]*)')
RANKED = re.compile(r'<li id="rank-of-\d+">([^<]*)')
ROW = r'<th scope="row">{}<.*</th>\s*<td><dref-value[^>]*>(\d+)</dref-value></td>'


@pytest.mark.trial
def test_articles_show_what_another_process_counted_and_are_sorted_by_the_mirrored_score() -> None:
    with Demo("redis") as demo:
        here, there = (Visitor(f"{address}articles/") for address in demo.addresses)
        titles = TITLE.findall(here.load())
        assert len(titles) == 8
        chosen = titles[7]
        (before,) = re.findall(ROW.format(chosen), there.load())
        assert RANKED.findall(there.load())[0] != chosen
        for _ in range(3):
            here.post("8/read/")
        here.post("8/like/")
        wait_until(lambda: RANKED.findall(there.load())[0] == chosen, "the liked article on top", PATIENCE)
        (views,) = re.findall(ROW.format(chosen), there.load())
        assert int(views) == int(before) + 3
