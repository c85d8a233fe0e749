"""The embedded Raft backend: the project's own processes keep the state, replicated over their hosts.

Begin with `node/state_machine.py`, which defines the replicated state. An increment takes this path:

backend.py -> client/caller.py -> [client/host_connection.py -> node/local_clients.py] -> node/node.py
[-> node/relay.py -> the leader] -> node/driver.py -> core/, disk/storage.py -> node/state_machine.py

The leader carries out reads and writes. A write is on the disks of a majority before it is answered. Writes that arrive
together are one entry of the log. When a part of a value changes, only that part is sent. A read does not go through
the log: see `node/reads.py`. Watchers are notified by the node of their own host, whose copy may be some milliseconds
behind.

Each process has a session in the replicated state, which keeps the results of its last requests. A request that is sent
again, also to another leader, gets its result from there. A session that nobody used for an hour ends. A retry after
that raises `OutcomeUnknown`, unless the idempotency key of its change is found.

Each commit is one transaction and one flush to the disk, before anything that depends on it leaves the node. What
arrives meanwhile goes into the next one. Now and then the node writes a snapshot of the whole state, and drops the log
before it in small pieces between other commits. A single node does this more often, and finishes a snapshot before it
exits, because all calls wait while its next process applies the log.

The consensus core reads no clock and talks to no network or disk. So whole clusters of it run in one thread, from one
seed, and a failure can be replayed: see `tests/backends/raft/simulation`.
"""
