"""On a terminal, a command asks before it creates a name that is not declared."""

import io
import sys

import pytest
from django.core.management import CommandError, call_command

from tests.management.conftest import dref

pytestmark = pytest.mark.usefixtures("dref_isolated")


class Terminal(io.StringIO):
    def isatty(self):
        return True


@pytest.mark.parametrize("command", ["set", "add"])
def test_terminal_is_asked_about_an_unknown_name(command, monkeypatch):
    monkeypatch.setattr(sys, "stdin", Terminal("\ny\n"))
    with pytest.raises(CommandError, match="Nothing was changed"):
        call_command("dref", command, "declared.seats", "3", stderr=Terminal())
    call_command("dref", command, "declared.seats", "4", stderr=(asked := Terminal()))
    assert "Did you mean 'app.declared.seats'? Create it?" in asked.getvalue()
    assert dref("get", "declared.seats").out == "4\n"
