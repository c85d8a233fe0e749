"""The manual's router function serves the project's websockets and ours."""

from dref_django.asgi import get_asgi_application
from tests.live.asgi_sockets import socket
from tests.live.client import TIMEOUT, Client
from tests.support.examples import BLOCK, ROOT


async def greet(scope, receive, send):
    """Like the websocket application of cookiecutter-django, it accepts every path."""
    await receive()
    await send({"type": "websocket.accept"})
    await send({"type": "websocket.send", "text": "the project's own"})
    await receive()


async def test_each_websocket_reaches_its_application():
    page = (ROOT / "docs/operations/live_pages.md").read_text()
    _, router = BLOCK.findall(page.partition("## If you have your own router")[2])[0]
    names = {"django_application": get_asgi_application(), "websocket_application": greet}
    exec(router, names)  # noqa: S102

    async with Client(application=names["application"]) as client:
        await client.expect("hello")
    own = socket(names["application"], "/chat/")
    await own.connect(TIMEOUT)
    assert await own.receive_from(TIMEOUT) == "the project's own"
    await own.disconnect(timeout=TIMEOUT)
