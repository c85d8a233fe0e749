"""A new project with the README's examples pasted into it."""

import re
import shlex

import pytest

from tests.releases.stores import new_database
from tests.support.examples import ROOT
from tests.support.servers import RedisServer

FILE = re.compile(r"^\{?# (\S+\.(?:py|html))(, at the end)?(?: #\})?\n(.*?)(?=^# |^```)", re.DOTALL | re.MULTILINE)
FIRST_SCREEN, ADDITIONS = (ROOT / "README.md").read_text().split("\n## ")[:2]


def quoted(section, start):
    """The inline code of the section that begins with `start`."""
    (code,) = re.findall(rf"`({re.escape(start)}[^`]*)`", section)
    return code


def paste(project, example):
    for path, at_the_end, text in FILE.findall(example):
        project.write(project.directory / path, text, append=bool(at_the_end))


def in_the_shell(project, *lines):
    project.run("python manage.py shell -c " + shlex.quote("\n".join(lines)))


def like(project):
    in_the_shell(project, "product = Product.objects.get()", quoted(FIRST_SCREEN, "product.likes"))


@pytest.fixture
def backend_settings(request):
    """The lines that choose a backend from the README's table."""
    backend = getattr(request, "param", "raft")
    if backend == "redis":
        with RedisServer(appendonly=False) as server:
            yield "DREF_BACKEND = " + quoted(ADDITIONS, '"redis:').replace("6379", str(server.port))
    elif backend == "postgres":
        with new_database(request.getfixturevalue("postgres_server").url) as database:
            yield f"DATABASES['default'] = {database!r}\nDREF_BACKEND = " + quoted(ADDITIONS, '"postgres')
    else:
        yield ""


@pytest.fixture
def project(backend_settings, reader):
    """A new project with the README's first example, and one product."""
    reader.run(quoted(FIRST_SCREEN, "django-admin"))
    paste(reader, FIRST_SCREEN)
    reader.write(reader.directory / "shop/settings.py", backend_settings + "\n", append=True)
    for command in ("makemigrations", "migrate"):
        reader.run("python manage.py " + quoted(FIRST_SCREEN, command))
    in_the_shell(reader, quoted(FIRST_SCREEN, "product ="))
    return reader
