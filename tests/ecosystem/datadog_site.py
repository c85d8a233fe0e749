"""Uses the app under ddtrace, and prints what it has observed. `test_datadog.py` starts it."""

import asyncio
import json
import queue
from pathlib import Path

import wrapt
from asgiref.sync import async_to_sync, iscoroutinefunction
from channels.testing import HttpCommunicator
from ddtrace.trace import TraceFilter, tracer
from django.conf import settings
from django.http import Http404, HttpResponse
from django.test import RequestFactory
from django.urls import path
from django.utils.decorators import method_decorator
from django.views import View

import dref_django as dref
from dref_django.asgi import get_asgi_application
from dref_django.core.hooks.personal_pages import current_request
from dref_django.locks.handle import unreleased
from dref_django.refs import unit_of_work
from tests.support.patience import PATIENCE

traces = []
middleware = []


class Keep(TraceFilter):
    def process_trace(self, trace):
        """Returns None, so that the trace is not sent."""
        traces.append(trace[0])


def counted_middleware(get_response):
    middleware.append(get_response)
    return get_response


def shop(request):
    return HttpResponse("has the request" if current_request.get() is request else "lacks the request")


urlpatterns = [path("shop/", shop)]
tracer.configure(trace_processors=[Keep()])
settings.configure(
    SECRET_KEY="only-for-tests",
    ALLOWED_HOSTS=["*"],
    ROOT_URLCONF=__name__,
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "dref_django"],
    MIDDLEWARE=[f"{__name__}.counted_middleware"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.sqlite3"}},
    DREF_BACKEND={"BACKEND": "raft", "TIMEOUT": PATIENCE, "OPTIONS": {"DATA_DIR": str(Path("node").absolute())}},
)
application = get_asgi_application()


@wrapt.decorator
def traced(function, instance, args, kwargs):
    """Wraps a function as the agent's integrations do, and New Relic's decorators."""
    return function(*args, **kwargs)


# --- requests and writes ------------------------------------------------------------------------------------------


async def get_page():
    request = HttpCommunicator(application, "GET", "/shop/", headers=[(b"host", b"shop")])
    response = await request.get_response(PATIENCE)
    await request.wait(PATIENCE)
    return response["body"].decode()


def observe_requests():
    traces.clear()
    pages = [asyncio.run(get_page()) for _ in range(2)]
    return {"page": pages[0], "roots": [(span.name, span.resource) for span in traces], "middleware": len(middleware)}


def observe_writes():
    traces.clear()
    for _ in range(10):
        dref.Counter("visits").increment()
    return {"traces of writes": [span.resource for span in traces]}


# --- decorators ---------------------------------------------------------------------------------------------------


def answer():
    is_guarded = bool(unreleased.get()) or unit_of_work.current.get() is not None
    return HttpResponse("guarded" if is_guarded else "ran")


class Page(View):
    def get(self, request):
        return answer()

    @traced
    def method(self, request):
        return answer()


class AsyncPage(View):
    async def get(self, request):
        return answer()


def guarded_class(guard):
    return method_decorator(guard, name="dispatch")(type("Guarded", (Page,), {})).as_view()


def outcome(view):
    call = async_to_sync(view) if iscoroutinefunction(view) else view
    try:
        response = call(RequestFactory().get("/"))
    except Http404:
        return 404
    if response is None:
        return None
    return response.text if response.status_code == 200 else response.status_code


def try_guards(kind, guarded):
    """Calls a view twice behind each guard."""
    flag = dref.Flag(kind, True)
    guards = {
        "lock": dref.lock(kind),
        "once": dref.once(kind),
        "limit": dref.limit(dref.Limit(kind.replace(" ", "-"), "1/d")),
        "transaction": dref.transaction,
        "flag_required": dref.flag_required(flag),
    }
    outcomes = {}
    for name, guard in guards.items():
        view = guarded(guard)
        flag.set(True)
        first = outcome(view)
        flag.set(False)
        outcomes[name] = [first, outcome(view)]
    return outcomes


def observe_guards():
    assert type(Page.as_view()) is wrapt.FunctionWrapper
    kinds = {
        "as_view": lambda guard: guard(Page.as_view()),
        "async as_view": lambda guard: guard(AsyncPage.as_view()),
        "method_decorator": guarded_class,
        "function": lambda guard: guard(traced(lambda request: answer())),
        "bound method": lambda guard: guard(Page().method),
    }
    return {"guards": {kind: try_guards(kind, guarded) for kind, guarded in kinds.items()}}


ran = queue.Queue()


@traced
def job():
    ran.put("schedule")
    return [reference().name for reference in unreleased.get()]


refusal = ""
try:

    @dref.lock("nightly")
    @dref.schedule("0 3 * * *")
    @traced
    def nightly():
        pass

except TypeError as error:
    refusal = str(error)


def observe_jobs():
    names = dref.lock(job)()
    ran.get(timeout=PATIENCE)
    rings = dref.Counter("rings")
    rings.on_change(traced(lambda change: ran.put("callback")))
    rings.increment()
    first = ran.get(timeout=PATIENCE)
    dref.schedule(every=1)(job)
    dref.start_schedules()
    return {"names": names, "ran": [first, ran.get(timeout=PATIENCE)]}


def main():
    seen = observe_requests() | observe_writes() | observe_guards() | observe_jobs()
    print(json.dumps(seen | {"refusal": refusal}))
