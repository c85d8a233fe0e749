"""The examples of the README and of the guide to live pages work as pasted into a new project."""

# ruff: noqa: F811 -- the fixtures are imported

import re

import pytest

from tests.browser.manual.pasted_project import ADDITIONS, backend_settings, in_the_shell, like, paste, project, quoted  # noqa: F401
from tests.project.tutorial_reader import PASSWORD, Terminal, log_in_to_the_admin, reader, save_in_the_admin  # noqa: F401


@pytest.mark.parametrize("backend_settings", ["raft", "redis", "postgres"], indirect=True)
def test_processes_share_the_counter_and_the_lock_but_tests_do_not(chrome, project):
    paste(project, ADDITIONS)
    project.run("python manage.py runserver")
    with chrome.page() as page:
        page.open(project.servers[0].url)
        page.wait_for_text("p", "Tea: 0 likes")
        like(project)
        page.wait_for_text("p", "Tea: 1 likes")
        like(project)
        project.run("python -m " + quoted(ADDITIONS, "pytest"))
        like(project)
        page.wait_for_text("p", "Tea: 3 likes")
        in_the_shell(project, "Product.objects.update(name='Milk')")
        page.wait_for_text("p", "Milk: 3 likes")
        in_the_shell(project, "Product.objects.create(name='Coffee').likes.increment()")
        page.wait_for_text("p:last-of-type", "Coffee: 1 likes")

    (example,) = re.findall(r"^from dref_django import lock\n.*?(?=^```)", ADDITIONS, re.DOTALL | re.MULTILINE)
    project.write(project.directory / "hold.py", example, append=False)
    holder = Terminal(project, "python manage.py shell -c __import__('hold')")
    holder.shows("You hold the lock.")
    is_free = "from dref_django import lock; is_free = lock('billing', timeout=0, otherwise='skip')(lambda: True)"
    in_the_shell(project, is_free, "assert not is_free()")
    assert holder.press_enter() == 0
    in_the_shell(project, is_free, "assert is_free()")


def test_a_row_appears_and_its_column_follows(chrome, project):
    """A block needs no backend, and no URL of ours."""
    block = "{% dref_block %}<h2>Newest: {{ product_list.last.name }}</h2>{% enddref_block %} {% dref_status %}"
    project.write(project.directory / "shop/settings.py", "del DREF_BACKEND\n", append=True)
    project.write(project.directory / "shop/urls.py", "urlpatterns.pop()\n", append=True)
    template = project.directory / "shop/templates/shop/product_list.html"
    template.write_text(re.sub(r"{% (dref product|dref_block |enddref_block).*?%}", "", template.read_text()) + block)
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
    our_import = quoted(ADDITIONS, "from dref_django.asgi")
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


def test_the_arrow_keys_step_the_counter_in_the_admin(chrome, project):
    paste(project, ADDITIONS)
    project.run("python manage.py createsuperuser --username admin --email admin@example.com")
    project.run("python manage.py runserver")
    with chrome.page() as page:
        page.open(f"{project.servers[0].url}admin/login/?next=/admin/shop/product/1/change/")
        for selector, text in (("#id_username", "admin"), ("#id_password", PASSWORD)):
            page.click(selector)
            page.type(text)
        page.click("[type=submit]")
        page.wait_for("document.querySelector('#id_likes') !== null && document.readyState === 'complete'")
        page.click("#id_likes")
        for key, code, likes in (("ArrowUp", 38, "1"), ("ArrowUp", 38, "2"), ("ArrowDown", 40, "1")):
            page.call("Input.dispatchKeyEvent", type="keyDown", key=key, windowsVirtualKeyCode=code)
            assert page.evaluate("document.querySelector('#id_likes').value") == likes
        page.click("[name=_save]")
        page.wait_for_text("td.field-likes", "1")


@pytest.mark.parametrize("reader", ["live.md"], indirect=True)
def test_the_guides_block_follows_its_counter(chrome, reader):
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
