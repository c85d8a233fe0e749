"""The site's jobs for RQ and Dramatiq. The worker loads the project by importing them."""

import django

django.setup()

from tests.deployments import site  # noqa: E402


def settle():
    site.views.increment()
    site.settle(None)


def count_and_flush():
    site.views.increment()
    site.revenue.add(20)
    site.views.flush()
    site.revenue.flush()
