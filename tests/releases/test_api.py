"""What a release has offered to programs is still there. `api.py` has written the records; never edit them."""

import inspect
import subprocess
import sys

import pytest

from tests.releases.api_records import HERE, RECORDS

CONTRADICTIONS = {
    "a825627": [
        ("ttl=30.0", "ttl=20.0"),
        ("call dref_django.fields.DRefField.form_class()", "name dref_django.fields.DRefField.form_class"),
    ]
}
"""Where the next release said otherwise. docs/reference/versions.md explains each."""
COUNTER = "call dref_django.Counter(name=None, default=0, *, using='default', group=None, history=0, {})"
"""0.2.0 and 0.3.0 wrote `**options` here, but refused all except those of a form."""


def parsed(call):
    return inspect.signature(eval(f"lambda {call.partition('(')[2][:-1]}: 0"))  # noqa: S307


def accepts_every_call(old, new):
    before, now = list(old.parameters.values()), list(new.parameters.values())
    kinds = {each.kind for each in now}
    for place, each in enumerate(before):
        same = new.parameters.get(each.name)
        if each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
            fits = each.kind in kinds
        elif same is None:
            fits = each.VAR_KEYWORD in kinds and (each.kind is each.KEYWORD_ONLY or each.VAR_POSITIONAL in kinds)
        else:
            fits = each.kind is each.KEYWORD_ONLY or (same.kind is each.kind and now.index(same) == place)
            if each.default is not each.empty:
                fits &= same.default is not same.empty and (
                    same.default == each.default or ... in (same.default, each.default)
                )
        if not fits:
            return False
    named = [each for each in now if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)]
    return all(each.name in old.parameters for each in named if each.default is each.empty)


def missing(recorded, offered):
    calls = {fact.partition("(")[0]: fact for fact in offered if fact.startswith("call ")}
    kept = {*offered, *("name" + call[4:] for call in calls)}

    def has_grown(fact):
        call = calls.get(fact.partition("(")[0])
        return call is not None and accepts_every_call(parsed(fact), parsed(call))

    return [fact for fact in recorded if fact not in kept and not has_grown(fact)]


def test_nothing_that_a_release_offered_is_gone(tmp_path):
    subprocess.run([sys.executable, HERE / "api.py", HERE.parents[1], tmp_path / "today", *RECORDS], check=True)
    today = (tmp_path / "today").read_text().splitlines()
    assert len(RECORDS) >= 2
    gone = []
    for record in RECORDS:
        text = record.read_text()
        text = text.replace(COUNTER.format("**options"), COUNTER.format("label=..., help_text=..., validators=..."))
        for old, new in CONTRADICTIONS.get(record.stem, ()):
            text = text.replace(old, new)
        gone += [f"{record.stem}: {fact}" for fact in missing(text.splitlines(), today)]
    assert not gone, "\n".join(gone)


@pytest.mark.parametrize(
    ("now", "is_kept"),
    [
        ("f(a, b=1, d=0, *, c=2, e=3)", True),
        ("f(a=0, b=1, **options)", True),
        ("g(a, b=1, *, c=2)", False),
        ("f(a, b=1)", False),
        ("f(x, b=1, *, c=2)", False),
        ("f(a, d=0, b=1, *, c=2)", False),
        ("f(a, *, b=1, c=2)", False),
        ("f(a, b, *, c=2)", False),
        ("f(a, b=5, *, c=2)", False),
        ("f(a, b=1, *, c=2, d)", False),
    ],
)
def test_signatures_may_only_grow(now, is_kept):
    assert (not missing(["call f(a, b=1, *, c=2)"], [f"call {now}"])) is is_kept
