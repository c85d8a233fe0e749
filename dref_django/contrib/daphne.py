"""Daphne: tells when the client's address cannot be trusted."""

import sys


def has_lost_peer() -> bool:
    """Whether the server is `daphne --proxy-headers`, which takes the address from X-Forwarded-For's first item.

    The client's port is then 0, but that is not a reliable sign, because a header can set the port too.
    """
    return "--proxy-headers" in sys.argv
