"""RQ's workers, without their channel for remote commands."""

import rq


class NoChannel:
    def subscribe(self):
        """At a stop, RQ 3.1 sometimes waits a minute for the thread of that channel, before any exit hook runs."""


class SimpleWorker(NoChannel, rq.SimpleWorker):
    pass


class Worker(NoChannel, rq.Worker):
    pass


class PreloadingWorker(Worker):
    """Has loaded the project and used a ref before it forks, as `manage.py rqworker` may."""

    def work(self, *args, **kwargs):
        from tests.deployments.jobs import site

        site.maintenance.get()
        return super().work(*args, **kwargs)
