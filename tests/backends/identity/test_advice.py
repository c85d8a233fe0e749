"""The advice after a data loss names `--replace` only where it destroys no newer value."""

import re

import pytest

from dref_django.backends.identity.comparison import Loss
from dref_django.backends.identity.damage import Cause


@pytest.mark.parametrize(
    ("facts", "options", "words"),
    [
        ({}, ["replace"], "Check that the settings"),
        ({"has_shards": True}, ["missing", "replace"], "only some shards"),
        ({"has_evictions": True}, ["missing"], "noeviction"),
        ({"cause": Cause.EVICTED}, ["missing"], "noeviction"),
        ({"cause": Cause.SET_BACK}, ["replace"], "store has gone back"),
        ({"cause": Cause.SET_BACK, "has_shards": True}, ["missing"], "shard has gone back"),
    ],
)
def test_advice_fits_the_loss_and_names_its_backend(facts, options, words):
    hint = Loss("other", 1, 2, **facts).hint
    assert re.findall(r"restore FILE --(\w+) --using other", hint) == options
    assert words in hint
