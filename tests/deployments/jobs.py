"""The site's jobs for RQ and Dramatiq. The worker loads the project by importing them."""

import django

django.setup()

from tests.deployments import site  # noqa: E402
from tests.support.patience import PATIENCE  # noqa: E402
from tests.support.processes import wait_until  # noqa: E402


def settle():
    site.views.increment()
    site.settle(None)


def settle_in_work_horse():
    """Its process ends with it, so it waits for the scheduled job."""
    settle()
    wait_until((site.FOLDER / "job began").exists, "the job to begin", PATIENCE)
