"""Refreshes a page as a block does, and reads a visitor's session."""

from asgiref.sync import sync_to_async
from django.test import Client


async def refresh(visitor, address):
    """Through the blocking client: the async one does not serve a request as Django's ASGI handler does."""
    browser = Client()
    browser.cookies = visitor.browser.cookies
    return await sync_to_async(browser.get)(address, headers={"DRef-Refresh": "a"})


async def data_of(visitor):
    return dict(await (await visitor.browser.asession()).aitems())
