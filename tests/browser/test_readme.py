"""The README's first example works as pasted, for an anonymous visitor under plain `runserver`."""

import re

from tests.project.test_tutorial import reader  # noqa: F401
from tests.support.examples import ROOT

FILE = re.compile(r"^\{?# (\S+\.(?:py|html))(, at the end)?(?: #\})?\n(.*?)(?=^# |^```)", re.DOTALL | re.MULTILINE)


def test_a_row_appears_and_its_column_follows(chrome, reader):  # noqa: F811
    example = (ROOT / "README.md").read_text().split("\n## ")[0]
    for command in re.findall(r"`((?:django-admin|python manage.py) .+?)`", example):
        reader.run(command)
    for path, at_the_end, text in FILE.findall(example):
        reader.write(reader.directory / path, text, append=bool(at_the_end))
    *start, create, update = re.findall(r"^\$ (python .+)", example, re.MULTILINE)
    for command in start:
        reader.run(command)

    with chrome.page() as page:
        page.open(reader.servers[0].url)
        reader.run(create)
        page.wait_for_text("p", "open")
        reader.run(update)
        page.wait_for_text("p", "done")
