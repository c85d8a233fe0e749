import os
import ssl
from pathlib import Path

from django.http import JsonResponse
from django.urls import path

from dref_django import Counter, schedule
from example_project.servers.processes import wait_until
from tests.support.patience import PATIENCE

from .models import Product

visits = Counter("visits")


@schedule("0 3 * * *")
def nightly():
    visits.set(0)


def visit(request, workers):
    """Opens this worker's connections. Then waits for the other workers, so that each of them gets one request."""
    ssl.create_default_context()  # as for a call of another service
    visits.increment()
    Product.objects.count()
    Path(f"worker-{os.getpid()}").touch()
    wait_until(lambda: len(list(Path().glob("worker-*"))) >= workers, "the other workers", PATIENCE)
    return JsonResponse({"pid": os.getpid()})


urlpatterns = [path("<int:workers>/", visit)]
