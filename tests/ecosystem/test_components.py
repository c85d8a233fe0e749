"""Live tags in django-components. It patches Django's templates, so it gets its own process."""

import json
import re

import pytest

from tests.support.processes import run_python


@pytest.fixture(scope="module")
def pages():
    """By view: the pages of a first visitor, whose URL is a secret, and of a second one."""
    output = run_python("import tests.ecosystem.components_site", silent=False)
    return json.loads(output.splitlines()[-1])


def test_cache_tag_in_a_component_stores_no_address_or_token(pages):
    first, second = pages["tag"]
    assert first.count("/invitation/s3cret/") == first.count("data-right") == 1  # the tag outside the cache
    assert "s3cret" not in second
    assert second.count("data-right") == 1
    assert "rendering 0" in second


@pytest.mark.parametrize("component", ["Cached", "CachedParent", "CachedData"])
def test_cached_component_stores_no_address_or_token(pages, component):
    first, second = pages[component]
    assert re.findall(r"rendering \d+", first) == re.findall(r"rendering \d+", second) != []
    assert "s3cret" not in second
    assert "data-right" not in second


def test_component_beside_a_cached_one_stays_live(pages):
    assert [page.count("data-right") for page in pages["Siblings"]] == [2, 2]
