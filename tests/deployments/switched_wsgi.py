"""A site that answers with its kill switch. The query string is the `TIMEOUT` for that request."""

import django

from dref_django import Flag, Unavailable
from tests.faults.time_limits import time_limit

django.setup()
payments = Flag("payments", default=True)


def application(environ, start_response):
    try:
        with time_limit(float(environ["QUERY_STRING"])):
            answer = str(payments.peek())
    except Unavailable:
        answer = "unknown"
    start_response("200 OK", [])
    return [answer.encode()]
