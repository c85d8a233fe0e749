"""The package's JavaScript follows ESLint's recommended rules."""

import subprocess

from tests.support.examples import ROOT
from tests.support.patience import PATIENCE

ESLINT = ["node", "tests/browser/node_modules/eslint/bin/eslint.js", "--config", "tests/browser/eslint.config.mjs"]


def eslint(*arguments, text=None):
    command = [*ESLINT, *arguments]
    return subprocess.run(command, cwd=ROOT, input=text, capture_output=True, text=True, timeout=PATIENCE, check=False)


def test_scripts_pass():
    done = eslint("dref_django/static")
    assert done.returncode == 0, done.stdout + done.stderr


def test_new_script_is_checked():
    done = eslint("--stdin", "--stdin-filename", "dref_django/static/dref_django/new.js", text="documnet.close();")
    assert "no-undef" in done.stdout
