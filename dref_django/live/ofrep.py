"""Views for OFREP, the OpenFeature Remote Evaluation Protocol, so that pages, phones and other languages ask for flags.

    urlpatterns = [..., path("", include("dref_django.live.ofrep"))]

They evaluate the flags that the project declares, if the policy of live pages lets the visitor watch them.
Only results leave the server, never rules.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from hashlib import sha256
from typing import Any, Final

from django.contrib.auth.models import AnonymousUser
from django.core.handlers.asgi import ASGIRequest
from django.http import HttpRequest, HttpResponse, HttpResponseBase, JsonResponse
from django.urls import path
from django.utils.http import parse_etags
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import require_http_methods, require_POST

from dref_django.backends import settings as conf
from dref_django.rollouts.flag import Flag, declared_flags, on_flag_change
from dref_django.rollouts.rollout import Reason
from dref_django.rollouts.visitor import COOKIE, Visitor, avisitor_of

from . import policy
from .event_stream import event_stream
from .sse import policy_endpoint

MAX_BODY: Final = 16 * 1024
"""Maximum bytes of a request body."""
PING: Final = 20.0
"""Seconds between two pings on a stream of changes."""
REFETCH: Final = 'data: {"type": "refetchEvaluation"}\n\n'


class _Refused(Exception):
    """The request is invalid. `answer` is the protocol's error body."""

    def __init__(self, code: str, details: str) -> None:
        self.answer = {"errorCode": code, "errorDetails": details}


# No view here needs a CSRF token: they change nothing, and browsers do not show the answers to pages of other sites.


@policy_endpoint
@csrf_exempt
@require_POST
async def evaluate(request: HttpRequest, key: str, using: str = conf.DEFAULT_ALIAS) -> HttpResponse:
    """Evaluates one flag for the visitor."""
    try:
        visitor = await _visitor(request)
    except _Refused as refused:
        return JsonResponse({"key": key, **refused.answer}, status=400)
    for flag in await _allowed(request, [flag for flag in _declared(using) if flag.name == key]):
        return JsonResponse(await _result(flag, visitor))
    # The same for a flag that the visitor may not watch: nobody learns which names exist.
    return JsonResponse({"key": key, "errorCode": "FLAG_NOT_FOUND"}, status=404)


@policy_endpoint
@csrf_exempt
@require_http_methods(["GET", "POST"])
async def evaluate_all(request: HttpRequest, using: str = conf.DEFAULT_ALIAS) -> HttpResponseBase:
    """POST evaluates all flags for the visitor. GET (ASGI only) streams an event when the client should refetch."""
    if request.method == "GET":
        return await _changes(request, using)
    try:
        visitor = await _visitor(request)
    except _Refused as refused:
        return JsonResponse(refused.answer, status=400)
    flags = await _allowed(request, _declared(using))
    answer: dict[str, Any] = {"flags": [await _result(flag, visitor) for flag in flags]}
    if flags and isinstance(request, ASGIRequest):
        answer["eventStreams"] = [{"type": "sse", "endpoint": {"requestUri": request.path}}]
    response: HttpResponse = JsonResponse(answer)
    etag = f'"{sha256(response.content).hexdigest()[:32]}"'
    if {etag, f"W/{etag}"} & {*parse_etags(request.headers.get("If-None-Match", ""))}:  # gzip makes an ETag weak
        response = HttpResponse(status=304)
    response["ETag"] = etag
    return response


def _declared(using: str) -> list[Flag]:
    return [flag for flag in declared_flags() if flag.using == using]


async def _allowed(request: HttpRequest, flags: list[Flag]) -> list[Flag]:
    """Those of the flags that the visitor may watch."""
    user = await request.auser() if hasattr(request, "auser") else AnonymousUser()
    names = await policy.allowed(policy.configured().allows, user, [flag.name for flag in flags], policy.WATCH)
    return [flag for flag in flags if flag.name in names]


async def _visitor(request: HttpRequest) -> Visitor:
    """Identifies the visitor by session and cookie, as on every page, never by attributes that the client sends.

    For clients that have neither (phones, programs), percentage rollouts use the targeting key.
    """
    try:
        body = json.loads(request.body if len(request.body) <= MAX_BODY else b"")
    except (ValueError, RecursionError):
        raise _Refused("PARSE_ERROR", f"the request is not JSON, or longer than {MAX_BODY} bytes") from None
    context = body.get("context") if isinstance(body, dict) else None
    key = context.get("targetingKey", "") if isinstance(context, dict) else None
    if not isinstance(key, str):
        raise _Refused("INVALID_CONTEXT", 'the request must be {"context": {"targetingKey": "text", ...}}')
    visitor = await avisitor_of(request)
    if key and not visitor.user and COOKIE not in request.COOKIES:
        visitor.key = key
    return visitor


async def _result(flag: Flag, visitor: Visitor) -> dict[str, Any]:
    decision = await flag.aexplain(visitor)
    # The protocol has no DEFAULT.
    reason = "UNKNOWN" if decision.reason is Reason.DEFAULT else decision.reason.value
    variant = {"variant": decision.variant} if decision.variant else {}
    return {"key": flag.name, "value": decision.on, "reason": reason, **variant}


async def _changes(request: HttpRequest, using: str) -> HttpResponseBase:
    if not isinstance(request, ASGIRequest):
        return HttpResponse("A stream of changes needs an ASGI server.\n", status=501, content_type="text/plain")
    flags = await _allowed(request, _declared(using))
    if not flags:
        return HttpResponse(status=204)  # browsers do not connect again
    return event_stream(_refetches(flags))


async def _refetches(flags: list[Flag]) -> AsyncIterator[str]:
    """Yields an event after each change of a flag, and one at once, to cover changes since the client's request."""
    loop, changed = asyncio.get_running_loop(), asyncio.Event()
    subscriptions = on_flag_change(lambda _: loop.call_soon_threadsafe(changed.set), flags)
    try:
        if started := [asyncio.wrap_future(each.started) for each in subscriptions if each.started is not None]:
            await asyncio.wait(started, timeout=PING)
        yield REFETCH
        while True:
            try:
                async with asyncio.timeout(PING):
                    await changed.wait()
            except TimeoutError:
                yield ": ping\n\n"
            else:
                changed.clear()
                yield REFETCH
    finally:
        for subscription in subscriptions:
            subscription.close()


urlpatterns = [
    path("ofrep/v1/evaluate/flags", evaluate_all),
    path("ofrep/v1/evaluate/flags/<path:key>", evaluate),
]
