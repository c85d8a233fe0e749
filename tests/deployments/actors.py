"""The site's Dramatiq actor."""

import os

import django
import dramatiq
from dramatiq.brokers.redis import RedisBroker

django.setup()
dramatiq.set_broker(RedisBroker(url=os.environ["DREF_SITE_BROKER"], namespace=os.environ["DREF_SITE_QUEUE"]))

from tests.deployments import jobs  # noqa: E402

settle = dramatiq.actor(jobs.settle)
