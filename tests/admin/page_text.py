"""Extracts the text of the admin's pages."""

import re
from html import unescape
from typing import Any


def words(response):
    """The text of the page's own content, without the frame of Django's admin."""
    content = response.content.decode().partition('<div id="content-main"')[2].partition("<!-- END Content -->")[0]
    labels = re.findall(r'(?:aria-label|class="dref-button" value)="([^"]*)"', content)
    return " ".join(unescape(" ".join([re.sub(r"^[^>]*>|<[^>]*>", " ", content), *labels])).split())


def text_of(response: Any) -> str:
    return str(response.content.decode())


def said(response):
    """The messages that a page shows."""
    return [str(each) for each in response.context["messages"]]
