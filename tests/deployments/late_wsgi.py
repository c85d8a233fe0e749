"""The site for servers that apply gevent's patch after loading it.

All requests then share Django's connections, and fail when they close them. So this site leaves them open.
"""

from django.core.signals import request_finished, request_started
from django.db import close_old_connections

from tests.deployments.wsgi import application  # noqa: F401

request_started.disconnect(close_old_connections)
request_finished.disconnect(close_old_connections)
