"""How much the tests try. `.ci/run` sets `CI=1`. The weekly run and a release also set `THOROUGH=1`."""

import os
import tarfile
from pathlib import Path

ROOT = Path(__file__).parents[2]
THOROUGH = bool(os.environ.get("THOROUGH"))
IN_CI = THOROUGH or bool(os.environ.get("CI"))


def repeats(in_ci: int) -> int:
    """How often a test repeats what it tries at random. Outside CI, that is a fifth as often."""
    return in_ci if IN_CI else max(1, in_ci // 5)


def simulates_in_full(*parts: str) -> bool:
    """A seeded simulation finds nothing new while these parts of the package are those of the last release."""
    return THOROUGH or (IN_CI and differs_from_last_release(*parts))


def differs_from_last_release(*parts: str) -> bool:
    folder = ROOT / "tests/releases/data"
    release = (folder / "releases.txt").read_text().split()[-1]
    prefixes = tuple(f"dref_django/{part}" for part in parts)
    with tarfile.open(folder / release / "package.tar.xz") as archive:
        files = (member for member in archive if member.name.startswith(prefixes) and member.name.endswith(".py"))
        released = {member.name: archive.extractfile(member).read() for member in files}
    assert released, f"the release has none of {parts}"
    return any(not (ROOT / name).exists() or (ROOT / name).read_bytes() != text for name, text in released.items())
