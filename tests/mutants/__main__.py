import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import zlib
from pathlib import Path

from tests.mutants.planting import planted
from tests.support.examples import ROOT
from tests.support.servers import PostgresServer, RedisServer

parser = argparse.ArgumentParser(epilog="Other arguments go to pytest.", allow_abbrev=False)
parser.add_argument("--files", nargs="+", required=True, type=lambda path: Path(path).resolve().relative_to(ROOT))
parser.add_argument("--seconds", type=float, default=10, help="after this time, no further test is started for a bug")
options, for_pytest = parser.parse_known_args()
with tempfile.TemporaryDirectory() as folder, RedisServer(appendonly=False) as redis, PostgresServer(fsync=False) as pg:
    copy = shutil.copytree(ROOT, Path(folder, "copy"), ignore=shutil.ignore_patterns(".*", "build", "node_modules"))
    (copy / ".servers").symlink_to(ROOT / ".servers")
    bugs = []
    for path in options.files:
        (copy / path).write_text(planted(path, bugs))
    checksum = zlib.crc32(b"".join(path.read_bytes() for path in sorted(copy.rglob("*.py"))))
    journal = ROOT / f"build/mutants/{checksum}.jsonl"  # a run resumes only on the same code: an edit may undo a catch
    journal.parent.mkdir(parents=True, exist_ok=True)
    journal.touch()
    (copy / "tests/mutants/switch.py.cells").write_bytes(bytes(4 * (len(bugs) + 1)))
    (copy / "plan.json").write_text(json.dumps({"bugs": bugs, "journal": str(journal), "seconds": options.seconds}))
    env = {**os.environ, "PYTHONPATH": str(copy), "DREF_TEST_REDIS_URL": redis.url, "DREF_TEST_POSTGRES_URL": pg.url}
    command = [sys.executable, "-m", "pytest", "-qq", "-p", "tests.mutants.sweep", f"--basetemp={folder}/t"]
    sys.exit(subprocess.run([*command, *for_pytest, "-n0"], cwd=copy, env=env, check=False).returncode)
