"""The embedded Raft back end: the project's own processes keep the state, replicated over their hosts.

    backend.py      the interface for the rest of dref_django
    client/         in each process: hosts the node of its machine, or connects to the process that does
    node/           a member: applies the log, answers clients, relays to the leader
    core/           consensus, without I/O and clocks; its docstring explains it
    disk/           a node's durable state
    transport/      authenticated connections
    cluster/        discovery, founding, membership changes, diagnosis
    requests.py, encoding.py, feeds.py, options.py      shared by these packages

The path of an increment: backend.py -> client/caller.py -> [client/host_connection.py -> node/local_clients.py] ->
node/node.py [-> node/relay.py -> the leader] -> node/driver.py -> core/, disk/storage.py -> node/state_machine.py.
Start reading at `node/state_machine.py`, which defines the replicated state.
"""
