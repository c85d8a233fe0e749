import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import zlib
from contextlib import ExitStack
from pathlib import Path

from tests.project.mutants.planting import planted
from tests.project.mutants.scripts import bugs_of, described
from tests.support.examples import ROOT
from tests.support.servers import PostgresServer, RedisServer

SUFFIXES = (".py", ".lua", ".sql")


def source_file(argument):
    path = Path(argument).resolve()
    if not path.is_file() or not path.is_relative_to(ROOT):
        raise argparse.ArgumentTypeError(f"{argument} is not a file of this project")
    if path.suffix not in SUFFIXES:
        raise argparse.ArgumentTypeError(f"{argument} is not a Python, Lua or SQL file")
    return path.relative_to(ROOT)


def journal_of(copy, bugs):
    """A run resumes only with the same bugs in the same code: an edit may undo a catch."""
    sources = [path.read_bytes() for path in sorted(copy.rglob("*")) if path.suffix in SUFFIXES]
    checksum = zlib.crc32(b"".join(sources) + repr(bugs).encode())
    journal = ROOT / f"build/mutants/{checksum}.jsonl"
    journal.parent.mkdir(parents=True, exist_ok=True)
    journal.touch()
    return journal


parser = argparse.ArgumentParser(prog="make mutants", epilog="Other arguments go to pytest.", allow_abbrev=False)
parser.add_argument("--files", nargs="+", required=True, type=source_file)
parser.add_argument("--seconds", type=float, default=10, help="after this time, no further test is started for a bug")
options, for_pytest = parser.parse_known_args()
files = list(dict.fromkeys(options.files))
scripts = [path for path in files if path.suffix != ".py"]
if scripts and scripts != files:
    parser.error("Python files need another run than Lua and SQL files")

with ExitStack() as stack:
    folder = stack.enter_context(tempfile.TemporaryDirectory())
    copy = shutil.copytree(ROOT, Path(folder, "copy"), ignore=shutil.ignore_patterns(".*", "build", "node_modules"))
    (copy / ".servers").symlink_to(ROOT / ".servers")
    env = {**os.environ, "PYTHONPATH": str(copy)}
    env["TMPDIR"] = folder  # a killed server leaves its directory behind
    Path(folder).chmod(0o711)  # under root, PostgreSQL runs as another user
    bugs = []
    if scripts:
        bugs = [described(path, bug) for path in scripts for bug in bugs_of(path)]
        env.pop("DREF_TEST_REDIS_URL", None)  # a planted bug must reach no server but the run's own
        env.pop("DREF_TEST_POSTGRES_URL", None)
    else:
        for path in files:
            (copy / path).write_text(planted(path, bugs))
        env["DREF_TEST_REDIS_URL"] = stack.enter_context(RedisServer(appendonly=False)).url
        env["DREF_TEST_POSTGRES_URL"] = stack.enter_context(PostgresServer(fsync=False)).url
    plan = {
        "bugs": bugs,
        "scripts": [str(path) for path in scripts],
        "journal": str(journal_of(copy, bugs)),
        "seconds": options.seconds,
    }
    (copy / "plan.json").write_text(json.dumps(plan))
    (copy / "tests/project/mutants/switch.py.cells").write_bytes(bytes(4 * (len(bugs) + 1)))
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-qq",
        "--tb=no",
        "-p",
        "tests.project.mutants.sweep",
        f"--basetemp={folder}/t",
    ]
    try:
        sys.exit(subprocess.run([*command, *for_pytest, "-n0"], cwd=copy, env=env, check=False).returncode)
    except KeyboardInterrupt:
        sys.exit("Interrupted. The same command resumes the run.")
