"""A worker that gevent patches after Django was loaded. It checks its store, and then starts a request."""

import json
import sys

import django
import gevent.monkey
import gunicorn.workers.ggevent  # noqa: F401 -- gunicorn imports it before it preloads the application
from django.conf import settings
from django.core.signals import request_started
from django.db import connections

from dref_django.backends import get_backend
from tests.support.patience import PATIENCE

settings.configure(**json.loads(sys.argv[1]))
django.setup()
connections.all()  # loading a model creates them too
gevent.monkey.patch_all()

get_backend().guard.loss(PATIENCE)
gevent.spawn(request_started.send, sender=None).get()
print("started")
