"""Limits, as the documentation shows them."""

from datetime import timedelta
from typing import assert_type

from django.contrib.auth.models import User
from django.http import HttpRequest, HttpResponse

from dref_django import Limit, LimitTimeout, Verdict, client_address, limit

logins = Limit("login", "5/m", (100, timedelta(days=1)), unavailable="allow")
Limit("login", "5/m", unavailable="deny")  # error: mypy pyright
limit("5/m", by="address")  # error: mypy pyright


@limit(logins, by=lambda request: request.POST.get("username"), methods="POST")
def login(request: HttpRequest, user: User) -> HttpResponse:
    assert_type(logins.take((user, client_address(request)), cost=2), Verdict)
    logins.take(1.5)  # error: mypy pyright
    return HttpResponse()


@limit("5/m", by="user")
async def export(request: HttpRequest) -> HttpResponse:
    try:
        await logins.await_(timeout=timedelta(seconds=10))
    except LimitTimeout as error:
        assert_type(error.retry_after, float)
    return assert_type(login(request, User()), HttpResponse)
