"""The manual's streamed answers, as printed, around a model that notes each chunk that it produces."""

import asyncio
import gc
import itertools
import os
import time
from pathlib import Path
from types import SimpleNamespace

from django.http import JsonResponse
from django.urls import path

from dref_django.locks.inspection import locks
from tests.recipes.manual import example

TOKENS = 7
"""Tokens per chunk. The estimate is no multiple of it, so a count that is not yet corrected never looks exact."""
FOLDER = Path(os.environ["DREF_SITE_DIR"])

gc.disable()  # a permit must not wait for a garbage collection


def produce(request):
    """Yields three chunks, and then ends, fails or goes on forever, as the request's `then` says."""
    then = request.GET["then"]
    text = "word" * int(request.GET["words"])
    for _ in itertools.count() if then == "more" else range(3):
        with (FOLDER / request.GET["user"]).open("a") as produced:
            produced.write(".")
        yield SimpleNamespace(text=text, tokens=TOKENS)
    if then == "fail":
        raise OSError("the model is overloaded")


def model(request):
    for chunk in produce(request):
        yield chunk
        if request.GET["then"] == "more":
            time.sleep(0.001)


async def amodel(request):
    for chunk in produce(request):
        yield chunk
        if request.GET["then"] == "more":
            await asyncio.sleep(0.001)


def printed(page, *containing, **names):
    names["__name__"] = __name__
    for each in containing:
        exec(example(page, each), names)  # noqa: S102
    return SimpleNamespace(**names)


def texts(request):
    return (chunk.text for chunk in model(request))


def atexts(request):
    return (chunk.text async for chunk in amodel(request))


quota = printed("docs/guide/recipes/quota.md", "def exports_of", "def tokens_of")


def user_of(request):
    return SimpleNamespace(pk=request.GET["user"])


def metered(request):
    return quota.stream_answer(user_of(request), model(request))


async def ametered(request):
    return await quota.astream_answer(user_of(request), amodel(request))


def state(request):
    counted = quota.tokens_of(user_of(request)).get()
    produced = TOKENS * (FOLDER / request.GET["user"]).stat().st_size
    permits = sum(len(info.holders) for info in locks(kind="semaphore"))
    return JsonResponse({"counted": counted, "produced": produced, "permits": permits})


urlpatterns = [
    path("peek/", lambda request: JsonResponse({"pid": os.getpid()})),
    path("state/", state),
    path("wsgi/guarded/", printed("docs/reference/locks.md", "def aanswer", ask_model=texts).answer),
    path("asgi/guarded/", printed("docs/reference/locks.md", "def aanswer", ask_model=atexts).aanswer),
    path("wsgi/metered/", metered),
    path("asgi/metered/", ametered),
]
