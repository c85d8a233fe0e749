"""The guide's live column works in a new project, and the reference lists the filters that work."""

import re
import subprocess
import sys

import pytest

from dref_django.live.rendering import filters
from tests.project.test_tutorial import TIMEOUT, Uvicorn, reader, watching  # noqa: F401
from tests.support.examples import ROOT


def test_reference_lists_the_plain_filters():
    table = (ROOT / "docs/reference/columns.md").read_text().split("| for | filters |")[1].split("\n\n")[0]
    assert sorted(re.findall(r"`(\w+)`", table)) == sorted(filters.PLAIN)


@pytest.mark.trial
@pytest.mark.parametrize("reader", ["live.md"], indirect=True)
def test_new_project_has_a_moving_column(reader, monkeypatch):  # noqa: F811
    def in_the_shell(*lines):
        command = [sys.executable, "manage.py", "shell", "-v", "0", "-c", "\n".join(lines)]
        subprocess.run(command, cwd=reader.directory, env=reader.environment, check=True, timeout=TIMEOUT)

    reader.follow_section()
    reader.servers[0].stop()
    reader.follow_section()
    imports, create, sell = re.findall(r"^>>> (.*)", (ROOT / "docs/guide/live.md").read_text(), re.MULTILINE)
    in_the_shell(create)
    server = reader.servers[1]
    with monkeypatch.context() as patch:
        patch.setattr(Uvicorn, "url", f"{server.url}products/")
        page = server.page()
    monkeypatch.setattr(server, "page", lambda: page)
    with watching(server) as next_value:
        assert next_value("dref.column:shop.product.1.stock") == 50
        in_the_shell(imports, sell)
        assert next_value("dref.column:shop.product.1.stock") == 49
