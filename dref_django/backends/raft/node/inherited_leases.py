"""Builds a new leader's first entries, which carry over the leases granted by earlier leaders.

LEAD gives every lease its whole `ttl` again, so that no jump of the time can end it early. If that were all, a dead
holder's lease would last for as long as leaders change more often than `ttl`. So a lease that was not renewed under the
last leader is first renewed, without moving the time, for just what it has left. That is then the `ttl` which LEAD
gives it. Thus it ends once its time has passed on the monotonic clocks of leaders, never sooner.

A cluster's only voter can usually still read the previous leader's clock (`downtime.py`). Every lease then keeps
exactly what it has left on that clock, as if the node had never stopped.

This uses only entries that every release applies in the same way: a new rule for LEAD would need a new version of the
cluster, after which no host could go back to the previous release.
"""

import secrets
from typing import Final

from dref_django.backends.raft.encoding import encode_commands
from dref_django.backends.raft.requests import BatchRequest
from dref_django.core.commands import Renew
from dref_django.core.store.leases import Lease

from .state_machine import Kind, StateMachine, batch_entry, plain_entry

RENEWALS: Final = 100
"""Maximum renewals in one entry."""


def first_entries(machine: StateMachine, index: int, now: int, reached: int | None = None) -> list[bytes]:
    """Returns a new Raft leader's first log entries, which carry over unexpired leases and set the time to `now`.

    `machine` must have applied all entries before `index`. `reached` is the previous leader's clock, if it is known.
    The last of the returned entries is always LEAD.
    """
    if reached is None:
        entries = _renewals(machine.unrenewed(), index, machine.now)
    else:
        held: dict[str, list[Lease]] = {}
        for space, lease in machine.held_leases():
            if lease.deadline > reached:
                held.setdefault(space, []).append(lease)
        entries = _renewals(held, index, reached)
        if reached > machine.now:  # LEAD extends neither the holders nor the waiters that have expired by then
            entries.append(plain_entry(Kind.TIME, reached))
    return [*entries, plain_entry(Kind.LEAD, now, secrets.token_hex(8))]


def _renewals(spaces: dict[str, list[Lease]], index: int, now: int) -> list[bytes]:
    """Returns Raft log entries that renew these leases for the time they have left at `now`.

    The entries must be appended to the Raft log starting at `index`.
    """
    entries: list[bytes] = []
    for space, leases in spaces.items():
        renewals = [Renew(each.name, each.owner, each.token, each.deadline - now) for each in leases]
        for start in range(0, len(renewals), RENEWALS):
            number, commands = len(entries) + 1, encode_commands(renewals[start : start + RENEWALS])
            entries.append(batch_entry(now, [BatchRequest(index, number, number, space, commands)]))
    if entries:  # the session is left to expire: CLOSE would release these leases
        entries.insert(0, plain_entry(Kind.OPEN, now))
    return entries
