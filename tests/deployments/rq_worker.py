"""RQ's worker that does not fork, without its channel for remote commands."""

from rq.worker import SimpleWorker


class Worker(SimpleWorker):
    def subscribe(self):
        """At a stop, RQ 3.1 sometimes waits a minute for the thread of that channel, before any exit hook runs."""
