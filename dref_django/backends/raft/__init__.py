"""The embedded Raft backend: the project's own processes keep the state, replicated over their hosts.

Begin with `node/state_machine.py`, which defines the replicated state. An increment takes this path:

backend.py -> client/caller.py -> [client/host_connection.py -> node/local_clients.py] -> node/node.py
[-> node/relay.py -> the leader] -> node/driver.py -> core/, disk/storage.py -> node/state_machine.py
"""
