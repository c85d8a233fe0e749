"""A browser, and an operator at the command line."""

import asyncio
import contextlib
import html
import io
import json
import re

from django.contrib.auth.models import User
from django.core.management import execute_from_command_line
from django.test import Client
from django.test.html import parse_html

from dref_django.asgi import get_asgi_application
from tests.support.patience import PATIENCE


def outcome(function, *arguments):
    """What the function returns, or the class of what it raises. The wording of messages may change."""
    try:
        return function(*arguments)
    except Exception as error:
        return type(error).__name__


def manage(*arguments):
    """Returns the exit code."""
    try:
        with contextlib.redirect_stdout(io.StringIO()), contextlib.redirect_stderr(io.StringIO()):
            return outcome(execute_from_command_line, ["manage.py", *arguments]) or 0
    except SystemExit as end:
        return end.code


class Visitor(Client):
    def __init__(self, name=None, **headers):
        super().__init__(headers=headers, raise_request_exception=False)
        self.own_headers = headers
        if name:
            self.force_login(User.objects.get_or_create(username=name, is_staff=True, is_superuser=True)[0])

    def tags(self, url):
        """What a page's script asks for."""
        found = re.findall(r'name="([^"]*)" data-right="([^"]*)"', self.get(url).content.decode())
        return {"names": [html.unescape(name) for name, _ in found], "rights": {html.unescape(n): r for n, r in found}}

    def text(self, url):
        """What a reader sees."""
        return _text_of(parse_html(self.get(url).content.decode()))

    def submit(self, url, **entries):
        """Sends the page's form as it was rendered, with these entries."""
        tags = re.findall(r"<input [^>]*type=\"(?:hidden|number|text)\"[^>]*>", self.get(url).content.decode())
        inputs = [dict(re.findall(r'(\w+)="([^"]*)"', tag)) for tag in tags]
        rendered = {each["name"]: html.unescape(each.get("value", "")) for each in inputs if "name" in each}
        return self.post(url, rendered | entries).status_code

    def poll(self, **message):
        response = self.get("/dref/poll/", headers={"DRef-Refresh": "poll", "DRef-Poll": json.dumps(message)})
        return [response.status_code, *map(gist, response.json()["messages"])]

    def say(self, *messages, query=""):
        """Opens a websocket, and returns the answers to the messages. A function among them is called in its turn."""
        return asyncio.run(self._say(messages, query))

    async def _say(self, messages, query):
        cookies = "; ".join(f"{name}={cookie.value}" for name, cookie in self.cookies.items())
        headers = {"host": "testserver", "origin": "http://testserver", "cookie": cookies, **self.own_headers}
        scope = {"type": "websocket", "path": "/dref/ws/", "query_string": query.encode()}
        scope["headers"] = [(name.lower().encode(), value.encode()) for name, value in headers.items()]
        sent, received = asyncio.Queue(), asyncio.Queue()
        server = asyncio.create_task(get_asgi_application()(scope, sent.get, received.put))
        server.add_done_callback(lambda _: received.put_nowait({"type": "websocket.close"}))
        sent.put_nowait({"type": "websocket.connect"})
        answers = []
        for message in messages:
            if callable(message):
                await asyncio.to_thread(message)
                continue
            sent.put_nowait({"type": "websocket.receive", "text": json.dumps(message)})
            answers.append(await asyncio.wait_for(_answer(received), PATIENCE))
            if answers[-1] == "closed":
                break
        sent.put_nowait({"type": "websocket.disconnect", "code": 1000})
        await asyncio.gather(server, return_exceptions=True)
        return answers


def _text_of(node):
    return node if isinstance(node, str) else " ".join(map(_text_of, node.children))


async def _answer(received):
    while (event := await received.get())["type"] != "websocket.close":
        message = json.loads(event.get("text", "{}"))
        if message.get("type") in ("snapshot", "written", "error"):
            return gist(message)
    return "closed"


def gist(message):
    return message.get("code") or message.get("text") or message["type"]
