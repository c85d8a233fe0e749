"""What the lease commands do: the state of one lease, with its holder and its queue of waiters.

A lease is held until its deadline. Once it is free, the first waiter of its queue is woken, and the lease is reserved
for it for `RESERVATION`; if it does not acquire it by then, the next one may. A waiter leaves the queue when its `wait`
is over, and stays by repeating its Acquire.

A released lease has the deadline 0, so that it is free even if the clock is set back.
"""

from typing import NamedTuple

from dref_django.core.commands import (
    RESERVATION,
    RETENTION,
    Acquire,
    Break,
    LeaseInfo,
    Release,
    Renew,
    Reply,
    Status,
    Wake,
)


class Waiter(NamedTuple):
    owner: str
    expires: int


class Lease(NamedTuple):
    """The state of one lease, with its holder and waiters. Immutable.

    `owner` is "" after a release, even while `at_least=` keeps the lease taken. An expired holder stays in `owner`.
    """

    name: str
    owner: str = ""
    token: int = 0
    since: int = 0
    deadline: int = 0
    ttl: int = 0
    """The `ttl` of the last Acquire or Renew, used by `extended`."""
    meta: str = ""
    queue: tuple[Waiter, ...] = ()

    def extended(self, before: int, now: int) -> Lease:
        """Returns a copy of the lease with later deadlines, to make up for an outage from `before` to `now`."""
        deadline = max(self.deadline, now + self.ttl) if self.deadline > before else self.deadline
        queue = [
            Waiter(owner, expires + now - before) if expires > before else Waiter(owner, expires)
            for owner, expires in self.queue
        ]
        return self._replace(deadline=deadline, queue=tuple(queue))

    def is_unrenewed(self, since: int, now: int) -> bool:
        """Whether the lease is held, and was last acquired, renewed or extended no later than `since`."""
        return bool(self.owner) and now < self.deadline <= since + self.ttl

    def expires_between(self, since: int, now: int) -> bool:
        """Whether the lease's holder or one of its waiters expires after `since` and up to `now`."""
        return since < self.deadline <= now or any(since < waiter.expires <= now for waiter in self.queue)

    def apply(self, command: Acquire | Renew | Release | Break, now: int) -> Outcome:
        lease = self
        if self.queue:
            lease = self._replace(queue=tuple(waiter for waiter in self.queue if waiter.expires > now))
        match command:
            case Acquire():
                return lease._acquire(command, now)
            case Renew():
                return lease._renew(command, now)
            case Release():
                return lease._release(command, now)
            case Break():
                return lease._break(command, now)

    def info(self, now: int) -> LeaseInfo | None:
        held = self.deadline > now
        waiters = tuple(waiter.owner for waiter in self.queue if waiter.expires > now)
        if not held and not waiters:
            return None
        left = self.deadline - now if held else 0
        owner, meta = (self.owner, self.meta) if held else ("", "")
        return LeaseInfo(self.name, owner, self.token, self.since, left, meta, waiters)

    def owners(self) -> list[str]:
        """Returns the id of the lease's holder, even an expired one ("" if there is none), and those of its waiters."""
        return [self.owner, *(waiter.owner for waiter in self.queue)]

    def last_use(self) -> int:
        """Returns the time from which the lease counts as unused, for garbage collection.

        If a release has cleared the deadline, it uses the fencing token, which is no lower than the acquisition time.
        """
        return max(self.deadline, self.token, *(waiter.expires for waiter in self.queue))

    def is_forgotten(self, now: int) -> bool:
        """Whether `RETENTION` has passed since `last_use()`, so that the lease may be removed.

        The next fencing token is still higher, because it is based on the time.
        """
        return self.last_use() + RETENTION <= now

    def _acquire(self, command: Acquire, now: int) -> Outcome:
        owner, deadline = command.owner, now + command.ttl
        if self.deadline > now:
            if self.owner == owner:
                return self._replace(deadline=deadline, ttl=command.ttl)._granted(now)
            reply = Reply(Status.HELD, left=self.deadline - now, token=self.token)
            return self._enqueued(owner, command.wait, now), reply, []
        if not self.queue or self.queue[0].owner == owner:
            token = max(self.token + 1, now)
            taken = Lease(self.name, owner, token, now, deadline, command.ttl, command.meta, self.queue[1:])
            return taken._granted(now)
        lease, wakes = self._enqueued(owner, command.wait, now)._next_woken(now)
        return lease, Reply(Status.HELD, left=lease.queue[0].expires - now, token=self.token), wakes

    def _granted(self, now: int) -> Outcome:
        return self, Reply(Status.APPLIED, left=self.deadline - now, token=self.token), []

    def _enqueued(self, owner: str, wait: int, now: int) -> Lease:
        if wait <= 0:
            return self
        places = {waiter.owner: waiter for waiter in self.queue}
        places[owner] = Waiter(owner, now + wait)  # an existing waiter keeps its place
        return self._replace(queue=tuple(places.values()))

    def _next_woken(self, now: int) -> tuple[Lease, list[Wake]]:
        if not self.queue:
            return self, []
        head, *others = self.queue
        reserved = Waiter(head.owner, min(head.expires, now + RESERVATION))
        return self._replace(queue=(reserved, *others)), [Wake(self.name, head.owner)]

    def _renew(self, command: Renew, now: int) -> Outcome:
        if self.owner != command.owner or self.token != command.token or self.deadline <= now:
            return self, Reply(Status.LOST, token=self.token), []
        return self._replace(deadline=now + command.ttl, ttl=command.ttl)._granted(now)

    def _release(self, command: Release, now: int) -> Outcome:
        lease = self._replace(queue=tuple(waiter for waiter in self.queue if waiter.owner != command.owner))
        held = (
            self.deadline > now and self.owner == command.owner != "" and command.token in (0, self.token)
        )  # an expired lease may have been taken over already
        if held:
            lease = lease._replace(owner="", meta="", deadline=now + command.keep if command.keep else 0, ttl=0)
        wakes: list[Wake] = []
        if (held or len(lease.queue) < len(self.queue)) and lease.deadline <= now:
            lease, wakes = lease._next_woken(now)
        return lease, Reply(Status.APPLIED, existed=held, token=self.token), wakes

    def _break(self, command: Break, now: int) -> Outcome:
        if self.deadline <= now or command.token not in (0, self.token):
            return self, Reply(Status.APPLIED, token=self.token), []
        lease, wakes = self._replace(owner="", meta="", deadline=0)._next_woken(now)
        if self.owner:
            wakes.insert(0, Wake(self.name, self.owner))
        return lease, Reply(Status.APPLIED, existed=True, token=self.token), wakes


type Outcome = tuple[Lease, Reply, list[Wake]]
"""The lease after a command, the command's reply, and the `Wake` messages to send."""
