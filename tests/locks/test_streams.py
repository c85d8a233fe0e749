"""A guarded function that returns a stream raises, because the stream's work would run unguarded."""

import functools
import io
from wsgiref.util import FileWrapper

import pytest
from django.core.files import File
from django.http import FileResponse, StreamingHttpResponse
from django.test import RequestFactory
from django.views.decorators.gzip import gzip_page

from dref_django import Counter, ReadWriteLock, Semaphore, lock, once, transaction

pytestmark = pytest.mark.usefixtures("dref_clock")


def chunks():
    yield b"pdf"


async def achunks():
    yield b"pdf"


def compressed_file():
    request = RequestFactory().get("/", headers={"Accept-Encoding": "gzip"})
    return gzip_page(lambda request: FileResponse(io.BytesIO(b"pdf")))(request)


GUARDS = {
    "lock": lambda: lock("export", timeout=0),
    "semaphore": lambda: Semaphore("export", 1, timeout=0),
    "write": lambda: ReadWriteLock("export").write(),
    "once": lambda: once("export"),
    "transaction": transaction,
}
STREAMS = {
    "generator": chunks,
    "async generator": achunks,
    "response": lambda: StreamingHttpResponse(chunks()),
    "async response": lambda: StreamingHttpResponse(achunks()),
    "response of a map": lambda: StreamingHttpResponse(map(str, [1])),
    "FileResponse of a generator": lambda: FileResponse(chunks()),
}
FINISHED = {
    "FileResponse": lambda: FileResponse(io.BytesIO(b"pdf")),
    "compressed file": compressed_file,
    "file": lambda: StreamingHttpResponse(io.BytesIO(b"pdf")),
    "Django's file": lambda: StreamingHttpResponse(File(io.BytesIO(b"pdf"))),
    "FileWrapper": lambda: StreamingHttpResponse(FileWrapper(io.BytesIO(b"pdf"))),
    "list": lambda: StreamingHttpResponse([b"pdf"]),
    "string": lambda: StreamingHttpResponse("pdf"),
}


@pytest.mark.parametrize("guard", GUARDS.values(), ids=GUARDS)
class TestResults:
    @pytest.mark.parametrize("make", STREAMS.values(), ids=STREAMS)
    def test_stream_raises(self, guard, make):
        with pytest.raises(TypeError, match="produced after the call has ended"):
            guard()(lambda: make())()  # noqa: PLW0108

    async def test_stream_of_an_async_function_raises(self, guard):
        @guard()
        async def export():
            return StreamingHttpResponse(achunks())

        with pytest.raises(TypeError, match="produced after the call has ended"):
            await export()

    @pytest.mark.parametrize("make", FINISHED.values(), ids=FINISHED)
    def test_finished_content_passes(self, guard, make):
        assert b"".join(guard()(lambda: make())())  # noqa: PLW0108


def test_refused_transaction_writes_nothing():
    @transaction
    def export():
        Counter("exports").increment()
        return chunks()

    with pytest.raises(TypeError):
        export()
    assert Counter("exports").get() == 0


def test_once_does_not_repeat_the_work_before_a_refused_stream():
    @once("invoice")
    def pay():
        Counter("charges").increment()
        return StreamingHttpResponse(chunks())

    with pytest.raises(TypeError, match="counts as done"):
        pay()
    assert pay() is None
    with once("invoice") as turn:
        assert not turn
    assert Counter("charges").get() == 1


def test_once_does_not_record_a_wrapped_generator_that_never_started():
    with pytest.raises(TypeError, match="is a generator"):
        once("export").run(functools.wraps(chunks)(lambda: chunks()))  # noqa: PLW0108
    assert not once("export").done()
