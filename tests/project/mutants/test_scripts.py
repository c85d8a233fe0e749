"""`make mutants` on Lua and SQL files."""

import shutil
import subprocess
import sys

import pytest

from example_project.servers.processes import running
from tests.project.mutants.scripts import bugs_of, live_functions, with_bug
from tests.support.examples import ROOT

TAKE = "dref_django/backends/redis/lua/take.lua"


def versions_of(path, text):
    path.write_text(text)
    return {with_bug(text, bug) for bug in bugs_of(path)}


def mutants(*arguments, root=ROOT):
    command = [sys.executable, "-m", "tests.project.mutants", "--files", *arguments]
    return subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)


def test_lua_loses_conditions_halves_boundaries_and_extremes(tmp_path):
    assert versions_of(tmp_path / "a.lua", "if a and b < 1 then x = math.min(c, 'or') end -- d or e") == {
        "if (false and (a and b < 1)) then x = math.min(c, 'or') end -- d or e",
        "if (true or (a)) and b < 1 then x = math.min(c, 'or') end -- d or e",
        "if a and (true or (b < 1)) then x = math.min(c, 'or') end -- d or e",
        "if a and b <= 1 then x = math.min(c, 'or') end -- d or e",
        "if a and b < 1 then x = (c) end -- d or e",
        "if a and b < 1 then x = ('or') end -- d or e",
    }


def test_sql_also_loses_its_row_lock(tmp_path):
    assert versions_of(tmp_path / "a.sql", "SELECT FROM t WHERE a AND b BETWEEN 1 AND 2 FOR UPDATE SKIP LOCKED") == {
        "SELECT FROM t WHERE (true or (a)) AND b BETWEEN 1 AND 2 FOR UPDATE SKIP LOCKED",
        "SELECT FROM t WHERE a AND (true or (b BETWEEN 1 AND 2)) FOR UPDATE SKIP LOCKED",
        "SELECT FROM t WHERE a AND (b BETWEEN 1 AND 2 AND b <> 1) FOR UPDATE SKIP LOCKED",
        "SELECT FROM t WHERE a AND (b BETWEEN 1 AND 2 AND b <> 2) FOR UPDATE SKIP LOCKED",
        "SELECT FROM t WHERE a AND b BETWEEN 1 AND 2 FOR UPDATE",
        "SELECT FROM t WHERE a AND b BETWEEN 1 AND 2 ",
    }


def test_statement_that_ends_a_process_gets_no_bug(tmp_path):
    assert not versions_of(tmp_path / "a.sql", "SELECT pg_terminate_backend(pid) FROM t WHERE a AND b")


def test_function_that_a_later_migration_replaces_gets_no_bug():
    names = {function["name"] for function in live_functions(ROOT / "dref_django/migrations/postgres_0001.sql")}
    assert "dref_one" in names
    assert not {"dref_batch", "dref_lease_one"} & names


@pytest.mark.parametrize(
    ("files", "error"),
    [
        (["dref_django/take.lua"], "dref_django/take.lua is not a file of this project"),
        (["README.md"], "README.md is not a Python, Lua or SQL file"),
        ([TAKE, "dref_django/apps.py"], "Python files need another run"),
    ],
)
def test_wrong_file_is_a_clear_error(files, error):
    result = mutants(*files)
    assert result.returncode == 2
    assert error in result.stderr


LOOP = """local rounds = 0
for _ = 1, math.huge do
  rounds = rounds + 1
  if rounds == 3 then break end
end
return math.max(rounds, 0)
"""
TEST_OF_LOOP = """
from pathlib import Path
from tests.backends.redis.conftest import command

def test_loop(redis_server):
    with open({pids!r}, "a") as file:
        print(redis_server.pid, file=file)
    assert command(redis_server, "EVAL", Path("loop.lua").read_text(), 0) == 3
"""


@pytest.mark.trial
def test_sweep_lists_the_survivor_and_kills_a_server_that_never_answers(tmp_path):
    project = shutil.copytree(ROOT, tmp_path / "project", ignore=shutil.ignore_patterns(".*", "build", "node_modules"))
    (project / ".servers").symlink_to(ROOT / ".servers")
    (project / "loop.lua").write_text(LOOP)
    (project / "tests/test_loop.py").write_text(TEST_OF_LOOP.format(pids=str(tmp_path / "pids")))
    result = mutants("loop.lua", "--seconds", "60", "tests/test_loop.py", root=project)
    assert "loop.lua:6: math.max(rounds, 0) -> rounds" in result.stdout
    assert "4 planted, 3 caught" in result.stdout
    assert (project / "loop.lua").read_text() == LOOP
    pids = {int(pid) for pid in (tmp_path / "pids").read_text().split()}
    assert len(pids) > 1
    assert not any(map(running, pids))
