"""How much the tests try. `.ci/run` sets `CI=1`. The weekly run and a release also set `THOROUGH=1`."""

import os

THOROUGH = bool(os.environ.get("THOROUGH"))
IN_CI = THOROUGH or bool(os.environ.get("CI"))


def repeats(in_ci: int) -> int:
    """How often a test repeats what it tries at random. Outside CI, that is a fifth as often."""
    return in_ci if IN_CI else max(1, in_ci // 5)
