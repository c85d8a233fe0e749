"""Hypothesis strategies that alter valid input a little, so that it gets past a parser's first checks."""

import math
import re

from hypothesis import HealthCheck, settings
from hypothesis import strategies as st

from tests.support.effort import repeats

many_examples = settings(
    max_examples=repeats(200), suppress_health_check=[HealthCheck.too_slow, HealthCheck.function_scoped_fixture]
)
"""Settings for the test of a parser. Its examples share the test's fixtures."""

NUMBERS = ["0", "-1", "0.0001", "1e999", "1e" + "9" * 20, "9" * 15, "9" * 400, "9" * 5000, "NaN", "inf", "²", "٣"]
# Python reads a byte that is not UTF-8, in an argument or an environment variable, as a surrogate such as U+DCFF.
MARKS = ["", *" \n\t\0\x1e\x1f\"'\\/:@?&=#%[]{},.-~é\ufeff\udcff", "%00", "%ff", "null"]
VALUES = [None, True, 0, -1, 2**63 - 1, -(2**63), 2**64 - 1, 0.5, math.inf, math.nan, "", "x", [], [[]], {}, {"x": 1}]


@st.composite
def altered_text(draw, *samples):
    """One of the strings, in which up to two numbers, words or marks are replaced or added."""
    tokens = re.findall(r"(?s)[0-9]+|[A-Za-z_]+|.|$", draw(st.sampled_from(samples)))
    for _ in range(draw(st.integers(1, 2))):
        place = draw(st.integers(0, len(tokens) - 1))
        new = draw(st.sampled_from(NUMBERS) | st.sampled_from(MARKS) | st.sampled_from(tuple(tokens)))
        tokens[place] = new + draw(st.sampled_from(["", tokens[place]]))
    return "".join(tokens)


def altered_bytes(*samples):
    texts = [sample.decode(errors="surrogateescape") for sample in samples]
    return altered_text(*texts).map(lambda text: text.encode(errors="surrogateescape"))


def altered_data(*samples):
    """One of the nested lists and dicts, in which one part at any depth is changed or removed."""
    return st.one_of([change for sample in samples for change in _changes(sample)])


def _changes(data):
    """Yields a strategy for each way to change `data`. A flat choice reaches deep parts as often as the others."""
    yield st.sampled_from(VALUES)
    if isinstance(data, str):
        yield altered_text(data)
    elif isinstance(data, bytes):
        yield altered_bytes(data)
    elif isinstance(data, list):
        for place, item in enumerate(data):
            yield st.just(data[:place] + data[place + 1 :])
            for change in _changes(item):
                yield change.map(lambda new, place=place: [*data[:place], new, *data[place + 1 :]])
    elif isinstance(data, dict):
        for key, item in data.items():
            others = {name: value for name, value in data.items() if name != key}
            yield altered_text(key).map(lambda new, others=others, item=item: others | {new: item})
            for change in _changes(item):
                yield change.map(lambda new, key=key: data | {key: new})
