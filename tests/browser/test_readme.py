"""The examples of the README and of the guide to live pages work as pasted, under plain `runserver`."""

import re
import shlex

import pytest

from tests.project.test_tutorial import reader  # noqa: F401
from tests.support.examples import ROOT

FILE = re.compile(r"^\{?# (\S+\.(?:py|html))(, at the end)?(?: #\})?\n(.*?)(?=^# |^```)", re.DOTALL | re.MULTILINE)
EXISTING_PROJECT = """```
# mysite/settings.py, at the end
INSTALLED_APPS += ["desk"]

# desk/models.py
from django.db import models

class Ticket(models.Model):
    status = models.CharField(max_length=20)

# mysite/urls.py
from django.urls import path
from django.views.generic import ListView
from desk.models import Ticket

urlpatterns = [path("", ListView.as_view(model=Ticket))]
```"""


def section(number):
    return (ROOT / "README.md").read_text().split("\n## ")[number]


def paste(project, example):
    for path, at_the_end, text in FILE.findall(example):
        project.write(project.directory / path, text, append=bool(at_the_end))


def in_the_shell(project, *lines):
    project.run("python manage.py shell -c " + shlex.quote("\n".join(lines)))


@pytest.fixture
def project(reader):  # noqa: F811
    """An ordinary project to which the README's first example has been added."""
    reader.run("django-admin startproject mysite .")
    paste(reader, EXISTING_PROJECT)
    paste(reader, section(0))
    reader.run("python manage.py migrate --run-syncdb")
    return reader


def test_a_row_appears_and_its_column_follows(chrome, project):
    project.run("python manage.py runserver")
    with chrome.page() as page:
        page.open(project.servers[0].url)
        in_the_shell(project, "Ticket.objects.create(status='open')")
        page.wait_for_text("p", "open")
        in_the_shell(project, "Ticket.objects.update(status='done')")
        page.wait_for_text("p", "done")


def test_processes_share_the_ref_and_the_fields(project):
    example = section(1)
    (raft,) = re.findall(r'`(\{"BACKEND": "raft".*?)`', example)
    project.write(project.directory / "mysite/settings.py", f"DREF_BACKEND = {raft}\n", append=True)
    paste(project, example)
    script, model = re.findall(r"```python\n(.*?)```", example, re.DOTALL)

    in_the_shell(project, script, "ticket = Ticket.objects.create()", *re.findall(r"# (ticket\..+)", model))
    in_the_shell(
        project,
        "from dref_django import DRef",
        "ticket = Ticket.objects.get()",
        "assert (DRef('banner').get(), ticket.views.get(), ticket.urgent.get()) == ('Sale!', 1, True)",
    )


@pytest.mark.parametrize("reader", ["live.md"], indirect=True)
def test_the_guides_block_follows_its_counter(chrome, reader):  # noqa: F811
    reader.follow_section()
    (server,) = reader.servers
    server.stop()
    reader.follow_section()
    server.start()
    with chrome.page() as page:
        page.open(server.url)
        page.wait_for("document.documentElement.dataset.drefTransport === 'poll'")
        in_the_shell(reader, "Product.objects.create(stock=50)")
        page.wait_for_text("p", "50 left")
