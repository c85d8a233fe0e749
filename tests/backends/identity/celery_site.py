"""The Celery app of a `GuardedSite`, whose settings are in the environment."""

import json
import os

import django
from celery import Celery
from django.conf import settings

from dref_django import Counter

settings.configure(SECRET_KEY="test", **json.loads(os.environ["SITE"]))
django.setup()
app = Celery(broker=os.environ["BROKER"], backend=os.environ["BROKER"])


@app.task(name="count")
def count():
    return Counter("views").increment()
