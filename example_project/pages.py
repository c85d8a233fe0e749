"""What all pages of the demo have in common: the menu."""

from __future__ import annotations

from typing import Any, Final

from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render

from . import refs
from .settings import BACKEND, PORTS

MENU: Final = {"shop": "Shop", "articles": "Rows", "lock": "Lock", "settings": "Settings", "cluster": "Cluster"}
"""The label of each page, by the name of its URL and its template."""


def page(request: HttpRequest, name: str, **context: Any) -> HttpResponse:
    port = request.get_port()
    common = {
        "here": name,
        "title": MENU[name],
        "menu": MENU.items(),
        "refs": refs,
        "backend": BACKEND,
        "host": request.get_host().rpartition(":")[0],
        "port": port,
        "others": [other for other in PORTS if other != port],
    }
    return render(request, f"example_project/{name}.html", common | context)


def back_to(name: str, request: HttpRequest) -> HttpResponse:
    """The answer to a button. A page that has posted in the background learns of the change through the ref."""
    if request.headers.get("X-Requested-With") == "fetch":
        return HttpResponse(status=204)
    return redirect(name)
