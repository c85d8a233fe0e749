"""How often tests repeat what they try at random: in full with `CI=1`, as `.ci/run` sets it, else a fifth as often."""

import os

IN_CI = bool(os.environ.get("CI"))


def repeats(in_ci: int) -> int:
    return in_ci if IN_CI else max(1, in_ci // 5)
