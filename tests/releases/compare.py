"""Shows where two releases behave differently: `python -m tests.releases.compare OLD [NEW]`.

Each site of `desk/sites.py` takes the same steps on both. Without NEW, the newer one is this checkout.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.children import ROOT
from tests.support.patience import PATIENCE
from tests.support.servers import PostgresServer

from .stores import WITH_PACKAGE, served, unpack

SITES = {
    "pages": "raft",
    "policies": "redis",
    "teams": "raft",
    "recovery": "redis",
    "reversal": "redis",
    "locks": "postgres",
}
"""Each site's backend."""


def observe(release, folder, postgres_url):
    """Returns each step's result, and how often it ran the project's code. None stands for this checkout."""
    tree = unpack(release, "package", folder / "package") if release else ROOT
    env = {name: value for name, value in os.environ.items() if not name.startswith(("DREF_", "DJANGO_"))}
    env["PYTHONPATH"] = os.pathsep.join([str(tree), str(ROOT)])
    seen = {}
    for site, kind in SITES.items():
        home = folder / site
        home.mkdir(parents=True)
        with served(kind, home, postgres_url) as (backend, database):
            given = str(tree), site, {"TIMEOUT": PATIENCE / 2, **backend}, database
            program = f"from tests.releases.desk.worker import main; main{given!r}"
            subprocess.run([sys.executable, "-c", program], cwd=home, env=env, check=True, timeout=10 * PATIENCE)
        seen.update(json.loads((home / "seen.json").read_text()))
    return seen


def differences(old, new):
    assert old.keys() == new.keys()
    return {label: (old[label], new[label]) for label in old if old[label] != new[label]}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", choices=WITH_PACKAGE)
    parser.add_argument("new", choices=WITH_PACKAGE, nargs="?")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as work, PostgresServer(fsync=False) as server:
        old = observe(arguments.old, Path(work, "old"), server.url)
        new = observe(arguments.new, Path(work, "new"), server.url)
    for label, (before, after) in differences(old, new).items():
        print(f"{label}\n    was {before}\n    is  {after}")


if __name__ == "__main__":
    main()
