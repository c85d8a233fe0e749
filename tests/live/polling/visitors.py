"""Pages with `{% dref_presence %}`, which join, renew and leave as dref-presence.js does."""

import secrets

from django.contrib.auth.models import User
from django.test import Client

from tests.live.polling.client import HEADERS, URL, Poller
from tests.live.sources.columns.pages import Element

TAG = '{% dref_presence "lobby" %}'


def browser_of(username):
    browser = Client()
    if username:
        browser.force_login(User.objects.get_or_create(username=username)[0])
    return browser


class Tab(Poller):
    """An open page. `html` is what its view has rendered, perhaps for somebody else."""

    def __init__(self, browser, tag=TAG, *, html=""):
        element = Element(html or browser.get("/", {"tag": tag}).text)
        self.key = element.key
        self.visits = {self.key.split(":", 2)[2]: secrets.token_hex(8)}
        wanted = {"rights": {self.key: element.attributes.get("data-right", "")}, "visits": self.visits}
        if "data-ticket" in element.attributes:
            super().__init__(browser=browser, tickets={self.key: element.attributes["data-ticket"]}, **wanted)
        else:
            super().__init__(self.key, browser=browser, **wanted)
        self.poll()

    def shown(self):
        self.poll()
        return self.values.get(self.key)

    def send(self, **question):
        return self.browser.post(URL, question, content_type="application/json", headers=HEADERS)

    def renew(self):
        """Returns the seconds that the visit has left."""
        answer = self.send(type="visit", visits=self.visits, **self.state).json()
        return next(iter(answer.get("visits", {}).values()), None)

    def close(self):
        assert self.send(type="leave", visits=self.visits).status_code == 200
