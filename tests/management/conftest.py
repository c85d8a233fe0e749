"""`manage.py dref ...` in this process, on a backend of the test's own."""

import io
import json
from typing import Any, NamedTuple

import pytest
from django.core.management import CommandError, call_command

from dref_django.management.dref import self_test
from tests.support.patience import FOR_EVER, PATIENCE


class Outcome(NamedTuple):
    code: int
    out: str
    err: str

    @property
    def records(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.out.splitlines()]


def dref(*arguments: str) -> Outcome:
    """What the command prints, and its exit code."""
    out, err = io.StringIO(), io.StringIO()
    code = 0
    try:
        call_command("dref", *arguments, stdout=out, stderr=err)
    except CommandError as error:
        code = error.returncode
        err.write(str(error))
    except SystemExit as ended:
        code = int(ended.code or 0)
    return Outcome(code, out.getvalue(), err.getvalue())


@pytest.fixture(autouse=True)
def _patient_doctor(monkeypatch: pytest.MonkeyPatch) -> None:
    """That this machine is busy is no illness of the server."""
    monkeypatch.setattr(self_test, "SLOW_AFTER", FOR_EVER)
    monkeypatch.setattr(self_test, "NOTICE_TIMEOUT", PATIENCE)
