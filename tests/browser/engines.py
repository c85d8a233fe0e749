"""Firefox and WebKit, driven over the WebDriver protocol.

On Debian: ``apt-get install firefox-esr webkit2gtk-driver xvfb xauth``. ``make compatibility`` gets geckodriver.
"""

import json
import os
import shutil
import signal
from contextlib import closing, contextmanager
from http.client import HTTPConnection

from example_project.servers.base import Server, ServerError
from tests.browser.chrome import START_TIMEOUT, ChromeError, Page


def find(*names):
    for name in names:
        if found := shutil.which(name):
            return found
    raise ServerError(f"{names[0]} is not installed. See tests/browser/engines.py.")


class Driver(Server):
    graceful = signal.SIGTERM

    @property
    def url(self):
        return f"http://127.0.0.1:{self.port}"

    def _answers(self):
        try:
            return self.request("GET", "/status")["ready"]
        except ConnectionError:
            return False

    def request(self, method, path, body=None):
        content = None if body is None else json.dumps(body)
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=START_TIMEOUT)) as connection:
            connection.request(method, path, content, {"Content-Type": "application/json"})
            response = connection.getresponse()
            value = json.load(response)["value"]
        if response.status != 200:
            raise ChromeError(f"{self.name}: {path} {body}: {value['error']}: {value['message']}")
        return value

    def stop(self):
        if self.running():
            self.kill()  # xvfb-run does not pass a signal on to its children
        super().stop()

    @contextmanager
    def window(self):
        """Starts the browser."""
        session = self.request("POST", "/session", {"capabilities": {"alwaysMatch": self.capabilities()}})
        path = f"/session/{session['sessionId']}"
        try:
            yield Window(self, path)
        finally:
            self.request("DELETE", path)


class Firefox(Driver):
    name = "firefox"

    def _command(self):
        return [find("geckodriver"), "--port", str(self.port), "--profile-root", str(self.dir)]

    def capabilities(self):
        return {
            "moz:firefoxOptions": {"binary": os.path.realpath(find("firefox-esr", "firefox")), "args": ["-headless"]}
        }


class WebKit(Driver):
    name = "webkit"

    @property
    def environment(self):
        return {**os.environ, "WEBKIT_DISABLE_COMPOSITING_MODE": "1", "TMPDIR": str(self.dir)}

    def _command(self):
        return [find("xvfb-run"), "--auto-servernum", find("WebKitWebDriver"), f"--port={self.port}"]

    def capabilities(self):
        return {}  # the driver starts the MiniBrowser of its own package


class Window(Page):
    """The methods of a Chromium page that do not need its DevTools protocol."""

    complaints = ("WebDriver does not report them",)

    def __init__(self, driver, session):
        self._driver = driver
        self._session = session

    def _post(self, path, **body):
        return self._driver.request("POST", self._session + path, body)

    def open(self, url):
        self._post("/url", url=url)

    def evaluate(self, expression):
        """If the page's policy forbids eval(), this takes only an expression, and no statements."""
        try:
            return self._post("/execute/sync", script="return window.eval(arguments[0])", args=[expression])
        except ChromeError as error:
            if "blocked by CSP" not in str(error) and "'unsafe-eval'" not in str(error):
                raise
        return self._post("/execute/sync", script=f"return ({expression})", args=[])

    def click(self, selector):
        (element,) = self._post("/element", using="css selector", value=selector).values()
        self._post(f"/element/{element}/click")

    def type(self, text):
        keys = [{"type": kind, "value": letter} for letter in text for kind in ("keyDown", "keyUp")]
        self._post("/actions", actions=[{"type": "key", "id": "keyboard", "actions": keys}])
