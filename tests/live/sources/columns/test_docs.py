"""The guide's live column works in a new project, and the reference lists the filters that work."""

import json
import re
import subprocess
import sys
from urllib.request import Request, urlopen

import pytest

from dref_django.live.rendering import filters
from tests.project.tutorial_reader import TIMEOUT, reader, watching  # noqa: F401
from tests.support.examples import ROOT


def test_reference_lists_the_plain_filters():
    table = (ROOT / "docs/reference/columns.md").read_text().split("| for | filters |")[1].split("\n\n")[0]
    assert sorted(re.findall(r"`(\w+)`", table)) == sorted(filters.PLAIN)


@pytest.mark.trial
@pytest.mark.parametrize("reader", ["live.md"], indirect=True)
def test_new_project_polls_under_runserver_and_then_gets_a_websocket(reader):  # noqa: F811
    def in_the_shell(*lines):
        command = [sys.executable, "manage.py", "shell", "-v", "0", "-c", "\n".join(lines)]
        subprocess.run(command, cwd=reader.directory, env=reader.environment, check=True, timeout=TIMEOUT)

    imports, create, sell = re.findall(r"^>>> (.*)", (ROOT / "docs/guide/live.md").read_text(), re.MULTILINE)
    reader.follow_section()  # step 1
    (server,) = reader.servers
    server.stop()
    for _ in ("step 2", "step 3"):
        reader.follow_section()
    server.start()
    in_the_shell(create)
    page = server.page()
    in_the_shell(imports, sell)
    assert polled(server, page) == "49"

    server.stop()
    reader.follow_section()  # a shared value
    reader.open("../operations/live_pages.md")
    for _ in ("middleware", "beside gunicorn", "the whole site"):
        reader.follow_section()
    server = reader.servers[1]
    assert "DRefElement" in get(server.url + "static/dref_django/dref.js")
    page = get(server.url + "about/")
    get(server.url + "about/")
    assert polled(server, page) == "2"
    with watching(server) as next_value:
        assert next_value("dref.column:shop.product.1.stock") == 49
        in_the_shell(imports, sell)
        assert next_value("dref.column:shop.product.1.stock") == 48


def get(url, **headers):
    with urlopen(Request(url, headers=headers), timeout=TIMEOUT) as response:  # noqa: S310
        return response.read().decode()


def polled(server, page):
    rights = dict(re.findall(r'name="([^"]*)" data-right="([^"]*)"', page))
    headers = {"DRef-Refresh": "poll", "DRef-Poll": json.dumps({"names": list(rights), "rights": rights})}
    (message,) = json.loads(get(server.url + "dref/poll/", **headers))["messages"]
    return message["text"]
