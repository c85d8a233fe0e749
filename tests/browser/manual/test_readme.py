"""The examples of the README and of the guide to live pages work as pasted into a new project."""

import re
import shlex

import pytest

from tests.project.test_tutorial import log_in_to_the_admin, reader, save_in_the_admin  # noqa: F401
from tests.support.examples import ROOT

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
def project(reader):  # noqa: F811
    """A new project with the README's first example, and one product."""
    reader.run(quoted(FIRST_SCREEN, "django-admin"))
    paste(reader, FIRST_SCREEN)
    for command in ("makemigrations", "migrate"):
        reader.run("python manage.py " + quoted(FIRST_SCREEN, command))
    in_the_shell(reader, quoted(FIRST_SCREEN, "product ="))
    return reader


def test_processes_share_the_ref_and_the_fields(chrome, project):
    project.run("python manage.py runserver")
    with chrome.page() as page:
        page.open(project.servers[0].url)
        page.wait_for_text("p", "Tea: 0 likes")
        like(project)
        page.wait_for_text("p", "Tea: 1 likes")
        in_the_shell(project, "Product.objects.update(name='Milk')")
        page.wait_for_text("p", "Milk: 1 likes")

    in_the_shell(
        project,
        "from concurrent.futures import ThreadPoolExecutor",
        "from dref_django import lock",
        "from shop.models import award_badges",
        "show_badge = Product.objects.get().show_badge",
        "with lock('award-badges'):",
        "    ThreadPoolExecutor().submit(award_badges).result()",
        "assert not show_badge.get()",
        "award_badges()",
        "assert show_badge.get()",
    )


def test_a_row_appears_and_its_column_follows(chrome, project):
    """The block needs no backend, and no URL of ours."""
    paste(project, ADDITIONS)
    project.write(project.directory / "shop/settings.py", "del DREF_BACKEND\n", append=True)
    project.write(project.directory / "shop/urls.py", "urlpatterns.pop()\n", append=True)
    template = project.directory / "shop/templates/shop/product_list.html"
    template.write_text(re.sub(r"{% dref product\.\w+ %}", "", template.read_text()))
    project.run("python manage.py runserver")
    with chrome.page() as page:
        page.open(project.servers[0].url)
        in_the_shell(project, "Product.objects.create(name='Coffee')")
        page.wait_for_text("h2", "Newest: Coffee")
        in_the_shell(project, "Product.objects.update(name='Milk')")
        page.wait_for_text("h2", "Newest: Milk")
        page.wait_for_text("dref-status", "live")


def test_an_edit_in_the_admin_arrives_by_websocket(chrome, project):
    paste(project, ADDITIONS)
    (our_import,) = re.findall(r"^from dref_django.asgi .*", ADDITIONS, re.MULTILINE)
    asgi = project.directory / "shop/asgi.py"
    asgi.write_text(asgi.read_text().replace("from django.core.asgi import get_asgi_application", our_import))
    project.run("python manage.py createsuperuser --username admin --email admin@example.com")
    project.run(quoted(ADDITIONS, "uvicorn shop"))
    (server,) = project.servers
    staff = log_in_to_the_admin(server)
    with chrome.page() as page:
        page.open(server.url)
        page.wait_for("document.documentElement.dataset.drefTransport === 'websocket'")
        save_in_the_admin(staff, server, "shop/product/1/change/", {"Likes": "41"})
        page.wait_for_text("p", "Tea: 41 likes")
    staff.address = f"{server.url}admin/shop/product/"
    assert re.search(r'class="field-likes">(<[^>]+>)*41<', staff.load())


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
