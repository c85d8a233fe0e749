"""Rates are read as people write them, or refused with an example."""

from datetime import timedelta

import pytest
from hypothesis import given

from dref_django import Limit
from dref_django.limits.rates import spelt, windows_of
from tests.support.near_valid import altered_text, many_examples

READ = {
    "5/m": ["5/min", "5/minute", "5 per minute", "5/60s", "5/60", "5 / Minute", "5r/m", "5 requests a minute", (5, 60)],
    "100/h": ["100/hour", "100/H", "100 PER HOUR", "100 an hour", "100 req/hr", ' "100/h"\r\n', "\ufeff100\xa0/\xa0h"],
    "10/5m": ["10 per 5 minutes", "10/300", "10 every 5 min", "10per5minutes", (10, timedelta(minutes=5))],
    "1000/d": ["1_000/day", "1000/24h", "1000 per 1 day"],
    "1/500ms": ["1/0.5s", (1, 0.5)],
    "3/14d": ["3/2w", "3 in 2 weeks"],
    "0/s": ["0/sec"],
    "5/m 100/d": ["5/m,100/d", "100/day; 5 per minute;", "5/m|100/d", "5/m\n100/d\n", "9/60s, 5/m, 100/d"],
    "5/90m": ["5/1h30m", "5/90m, 9/90m"],
}
REFUSED = {
    "1000/hour": ["", "5", "5/", "/m", "-5/m", "1,000/h", "1.000/h", "1 000/h", "1.5/s", "5/1.500s", "5/m/s", "5/mayo"],
    "5/30d": ["5/month", "5/M", "5 per 2 months"],
    "5/365d": ["5/year"],
    "10/5m": ["5/0s", "5/0.5ms", "5/9999d", (5, -1)],
    "5/m": [5, None, ("5", 60), (5, float("nan")), print],
}


@pytest.mark.parametrize("meant", READ)
def test_spellings(meant):
    for written in READ[meant]:
        assert Limit("x", written).rates == Limit("x", *meant.split()).rates == tuple(meant.split())


@pytest.mark.parametrize("example", REFUSED)
def test_what_is_unclear_is_refused_with_an_example(example):
    for written in REFUSED[example]:
        with pytest.raises(ValueError, match=f'"{example}"'):
            Limit("x", written)


@pytest.mark.parametrize(
    ("arguments", "options", "said"),
    [
        (["5/m"], {}, "The name comes first"),
        (["5/m", "100/d"], {}, "The name comes first"),
        (["5 per minute, 9/h", "100/d"], {}, "The name comes first"),
        (["login"], {}, "has no rate"),
        (["x" * 101, "5/m"], {}, "100 characters"),
        (["x", *(f"1/{n}s" for n in range(1, 10))], {}, "1 to 8 rates"),
        (["x", f"{10**15}/s"], {}, "the count must be"),
        (["x", "5/m"], {"unavailable": "deny"}, '"refuse", "allow" or "raise"'),
    ],
)
def test_wrong_declarations(arguments, options, said):
    with pytest.raises(ValueError, match=said):
        Limit(*arguments, **options)


@many_examples
@given(altered_text("5/m, 100/d", "1_000 requests per 1.5 hours", "5/1h30m", "10/300"))
def test_any_rate_is_refused_or_can_be_written_and_read_again(rate):
    try:
        windows = windows_of([rate])
    except ValueError:
        return
    assert all(window.period > 0 and window.limit >= 0 for window in windows)
    assert windows_of(map(spelt, windows)) == windows
