"""A stand-in for a task that a schedule enqueues."""


class Task:
    """A task as Celery has it: calling it would run it here."""

    def __init__(self) -> None:
        self.enqueued = 0

    def __call__(self) -> None:
        raise AssertionError("it was run")

    def delay(self) -> None:
        self.enqueued += 1
