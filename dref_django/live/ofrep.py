"""Views for OFREP, the OpenFeature Remote Evaluation Protocol, so that pages, phones and other languages ask for flags.

    urlpatterns = [..., path("", include("dref_django.live.ofrep"))]

They evaluate the flags and other refs that the project declares, if the policy lets the caller watch them.
Only results leave the server, never rules.
"""

import asyncio
import json
import logging
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from hashlib import sha256
from typing import Any, Final

from django.contrib.auth import SESSION_KEY
from django.core.handlers.asgi import ASGIRequest
from django.http import HttpRequest, HttpResponse, HttpResponseBase, JsonResponse
from django.urls import path
from django.utils.http import parse_etags
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import require_http_methods, require_POST

from dref_django.backends import settings as conf
from dref_django.core.addresses import removed_prefix
from dref_django.exceptions import Unavailable
from dref_django.refs.declared import declared_names, known_ref
from dref_django.refs.ref import DRef
from dref_django.rollouts.flag import Flag
from dref_django.rollouts.rollout import Reason
from dref_django.rollouts.values import aplain_value, is_setting
from dref_django.rollouts.visitor import Visitor, avisitor_of, visitor_of
from dref_django.streams.callback_owners import internal

from . import policy
from .callers import Service, authenticate, caller_endpoint
from .delivery.event_stream import event_stream

logger = logging.getLogger("dref_django")

MAX_BODY: Final = 16 * 1024
"""Maximum bytes of a request body."""
PING: Final = 20.0
"""Seconds between two pings on a stream of changes."""
PAUSE: Final = 0.25
"""Seconds after an event in which further changes are collected: each event makes every client ask again."""
REFETCH: Final = 'data: {"type": "refetchEvaluation"}\n\n'
_REASONS: Final = {
    Reason.STATIC: "STATIC",
    Reason.TARGETING_MATCH: "TARGETING_MATCH",
    Reason.SPLIT: "SPLIT",
    Reason.DISABLED: "STATIC",  # for "DISABLED" some clients return their caller's default, which may be "on"
}


class _Refused(Exception):
    """Raised for an invalid request to evaluate flags through OpenFeature (OFREP). `answer` is the error body."""

    def __init__(self, code: str, details: str) -> None:
        self.answer = {"errorCode": code, "errorDetails": details}


# No view here needs a CSRF token: they change nothing, and browsers do not show the answers to pages of other sites.


@caller_endpoint
@csrf_exempt
@require_POST
async def evaluate(request: HttpRequest, key: str, using: str = conf.DEFAULT_ALIAS) -> HttpResponse:
    """Evaluates one flag for the visitor, or reads one ref."""
    if (caller := await authenticate(request)) is None:
        return _unauthorized()
    try:
        visitor = await _visitor(request, caller)
    except _Refused as refused:
        return JsonResponse({"key": key, **refused.answer}, status=400)
    for ref in await _allowed(caller, [ref for ref in _declared(using, key) if ref.name == key]):
        try:
            result = await _result(ref, visitor)
        except Unavailable:
            return _unavailable()
        if result is not None:
            return JsonResponse(result, status=400 if "errorCode" in result else 200)
    # The same for a flag that the caller may not watch: nobody learns which names exist.
    return JsonResponse({"key": key, "errorCode": "FLAG_NOT_FOUND"}, status=404)


@caller_endpoint
@csrf_exempt
@require_http_methods(["GET", "POST"])
async def evaluate_all(request: HttpRequest, using: str = conf.DEFAULT_ALIAS) -> HttpResponseBase:
    """Evaluates the flags that the caller may watch (POST), or streams events that ask for a refetch (GET, ASGI only).

    It includes the allowed refs that are declared as one boolean, string or number, except counters.
    """
    if (caller := await authenticate(request)) is None:
        return _unauthorized()
    refs = await _allowed(caller, [ref for ref in _declared(using) if isinstance(ref, Flag) or is_setting(ref)])
    if request.method == "GET":
        return _changes(request, refs)
    try:
        visitor = await _visitor(request, caller)
    except _Refused as refused:
        return JsonResponse(refused.answer, status=400)
    try:
        answer: dict[str, Any] = {"flags": [result for ref in refs if (result := await _result(ref, visitor))]}
    except Unavailable:
        return _unavailable()
    if refs and isinstance(request, ASGIRequest) and await _is_known_to_stream(request, caller):
        address = removed_prefix(request) + request.path
        answer["eventStreams"] = [{"type": "sse", "endpoint": {"requestUri": address}}]
    response: HttpResponse = JsonResponse(answer)
    etag = f'"{sha256(response.content).hexdigest()[:32]}"'
    if {etag, f"W/{etag}"} & {*parse_etags(request.headers.get("If-None-Match", ""))}:  # gzip makes an ETag weak
        response = HttpResponse(status=304)
    response["ETag"] = etag
    return response


async def _is_known_to_stream(request: HttpRequest, caller: Any) -> bool:
    """Whether the event stream of flag changes would recognise `caller`. A browser sends it only cookies, no token.

    An unrecognised caller would stop polling, and yet miss the changes of their flags.
    """
    if not caller.is_authenticated:
        return not isinstance(caller, Service)
    return hasattr(request, "session") and await request.session.aget(SESSION_KEY) == str(caller.pk)


def _unauthorized() -> HttpResponse:
    answer = {"errorCode": "GENERAL", "errorDetails": "the request has no valid key or session"}
    return JsonResponse(answer, status=401, headers={"WWW-Authenticate": "Bearer"})


def _unavailable() -> HttpResponse:
    """Fails the whole request: an error for one flag would make a client replace its last value with its default."""
    return JsonResponse({"errorDetails": "the backend is down"}, status=503)


def _declared(using: str, prefix: str = "") -> list[DRef[Any]]:
    return [ref for name in declared_names(prefix, using) if isinstance(ref := known_ref(name, using), DRef)]


async def _allowed(caller: Any, refs: list[DRef[Any]]) -> list[DRef[Any]]:
    """Returns the refs that the policy lets the caller watch."""
    names = await policy.allowed(policy.configured().allows, caller, [ref.name for ref in refs], policy.WATCH)
    return [ref for ref in refs if ref.name in names]


async def _visitor(request: HttpRequest, caller: Any) -> Visitor:
    """Returns the visitor to evaluate flags for: as the body describes if `caller` is a `Service`, else the request's.

    Attributes that other callers send are ignored. An anonymous caller's `targetingKey` only decides its variant and
    its place in a percentage. It overrides the visitor's id cookie, since a program that keeps cookies may ask for many
    visitors.
    """
    context = _context(request)
    key = context.pop("targetingKey", "")
    if isinstance(caller, Service):
        return visitor_of({**context, "key": key} if key else context)
    visitor = await avisitor_of(request)
    return visitor.with_facts(key=key) if key and not caller.is_authenticated else visitor


def _context(request: HttpRequest) -> dict[str, Any]:
    try:
        body = json.loads(request.body if len(request.body) <= MAX_BODY else b"")
    except ValueError, RecursionError:
        raise _Refused("PARSE_ERROR", f"the request is not JSON, or longer than {MAX_BODY} bytes") from None
    context = body.get("context", {}) if isinstance(body, dict) else None
    if not isinstance(context, dict) or not isinstance(context.get("targetingKey", ""), str):
        raise _Refused("INVALID_CONTEXT", 'the request must be {"context": {"targetingKey": "text", ...}}')
    return context


async def _result(ref: DRef[Any], visitor: Visitor) -> dict[str, Any] | None:
    """Evaluates one ref, and returns OFREP's success or failure object, or None if its value is None.

    Each success has a variant: the protocol makes it optional, but OpenFeature's Python provider needs it.
    """
    value: Any
    try:
        if isinstance(ref, Flag):
            decision = await ref.aexplain(visitor)
            value = decision.on
            variant = decision.variant or ("on" if decision.on else "off")
            reason = _REASONS.get(decision.reason, "UNKNOWN")
        else:
            value = await aplain_value(ref)
            variant = "current"
            reason = Reason.STATIC.value
            json.dumps(value, allow_nan=False)  # a NaN would make the whole answer unreadable
    except Unavailable:
        raise
    except Exception:  # the text may show the stored value, or the project's code
        logger.exception("dref: %r could not be evaluated for OFREP; the client uses its default", ref.name)
        return {"key": ref.name, "errorCode": "GENERAL", "errorDetails": "the evaluation failed; see the server's log"}
    if value is None:
        return None
    return {"key": ref.name, "value": value, "reason": reason, "variant": variant}


def _changes(request: HttpRequest, refs: list[DRef[Any]]) -> HttpResponseBase:
    if not isinstance(request, ASGIRequest):
        return HttpResponse("A stream of changes needs an ASGI server.\n", status=501, content_type="text/plain")
    if not refs:
        return HttpResponse(status=204)  # browsers do not connect again
    return event_stream(_refetches(refs))


class _Watch:
    """One subscription to a ref, shared by all OFREP event streams of an event loop that watch the ref."""

    def __init__(self, ref: DRef[Any], loop: asyncio.AbstractEventLoop) -> None:
        self.streams: set[asyncio.Event] = set()
        self.subscription = ref.on_change(internal(lambda _: loop.call_soon_threadsafe(self._wake)))

    def _wake(self) -> None:
        for changed in self.streams:
            changed.set()


_watches: Final[dict[tuple[asyncio.AbstractEventLoop, str, str], _Watch]] = {}


@contextmanager
def _watching(refs: list[DRef[Any]], changed: asyncio.Event) -> Iterator[list[_Watch]]:
    """Sets the asyncio event `changed` whenever one of `refs` changes, for the duration of the `with` block."""
    loop = asyncio.get_running_loop()
    keys = []
    try:
        for key, ref in {(loop, ref.using, ref.name): ref for ref in refs}.items():
            if key not in _watches:
                _watches[key] = _Watch(ref, loop)
            _watches[key].streams.add(changed)
            keys.append(key)
        yield [_watches[key] for key in keys]
    finally:
        for key in keys:
            _watches[key].streams.remove(changed)
            if not _watches[key].streams:
                _watches.pop(key).subscription.close()


async def _refetches(refs: list[DRef[Any]]) -> AsyncIterator[str]:
    """Yields the Server-Sent Events of an OFREP stream: pings, and a "refetch" whenever `refs` have changed.

    The first "refetch" covers changes since the client's request. It waits up to `PING` seconds for the subscriptions.
    """
    changed = asyncio.Event()
    watched = [*refs, *(ref.rollout for ref in refs if isinstance(ref, Flag))]
    with _watching(watched, changed) as watches:
        starts = (each.subscription.started for each in watches)
        if pending := [asyncio.wrap_future(start) for start in starts if start is not None and not start.done()]:
            await asyncio.wait(pending, timeout=PING)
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
                await asyncio.sleep(PAUSE)


urlpatterns = [
    path("ofrep/v1/evaluate/flags", evaluate_all),
    path("ofrep/v1/evaluate/flags/<path:key>", evaluate),
]
