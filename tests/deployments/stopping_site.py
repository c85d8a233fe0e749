"""An ASGI site with work that begins, waits, and then writes. It reports through files in its folder."""

import json
import os
import threading
from pathlib import Path

from django.conf import settings
from django.core.asgi import get_asgi_application
from django.http import HttpResponse
from django.urls import path

from dref_django import Counter
from dref_django.backends.raft.client import attachment
from dref_django.backends.raft.node import joint_stop
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

# A node that waits needlessly fails a test, and a busy machine does not.
attachment.STOP_TIMEOUT = joint_stop.STAY_TIMEOUT = 2 * PATIENCE
joint_stop.ANSWER_WAIT = PATIENCE

settings.configure(
    SECRET_KEY="known to all hosts",
    ALLOWED_HOSTS=["*"],
    INSTALLED_APPS=["dref_django"],
    ROOT_URLCONF=__name__,
    DREF_BACKEND=json.loads(os.environ["DREF_SITE_BACKEND"]),
)
application = get_asgi_application()
orders = Counter("orders")
SHARED = Path(os.environ["DREF_SITE_DIR"])


def sell(is_due):
    orders.get()
    (SHARED / "began").touch()
    wait_until(is_due, "the moment to write", PATIENCE)
    (SHARED / "counted").write_text(str(orders.increment()))


def ready(request):
    return HttpResponse(orders.get())


def in_request(request):
    sell((SHARED / "go").exists)
    return HttpResponse()


def in_thread(request):
    threading.Thread(target=sell, args=[lambda: not threading.main_thread().is_alive()], daemon=False).start()
    return HttpResponse()


urlpatterns = [path(view.__name__, view) for view in (ready, in_request, in_thread)]
