"""The core's exceptions. Messages from peers never cause one: they are answered or dropped."""


class RaftError(Exception):
    """The consensus core has rejected a request, and the message says why. Nothing has changed."""


class NotLeader(RaftError):
    """This node is not the leader, or is transferring leadership. `leader` is the node to ask, or None if unknown."""

    def __init__(self, leader: str | None) -> None:
        super().__init__(f"not the leader; the leader is {leader}" if leader else "not the leader; no leader is known")
        self.leader = leader
