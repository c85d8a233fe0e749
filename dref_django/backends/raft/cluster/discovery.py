"""Finds the addresses of the other nodes, from settings and DNS, and this node's own."""

import logging
import socket
from collections.abc import Iterable
from typing import Final

from dref_django.backends.raft.options import RaftOptions
from dref_django.backends.raft.transport.resolver import join_address, resolve, split_address

logger = logging.getLogger("dref_django")

MAX_ADDRESSES: Final = 1000
"""Maximum addresses used per service."""


async def find_places(options: RaftOptions) -> frozenset[str]:
    """Returns possible node addresses, as "host:port": NODES unchanged (a name is resolved at each dial), and all
    current addresses of SERVICES. This node's own address may be among them."""
    places, _ = await look_up_places(options)
    return places


async def look_up_places(options: RaftOptions) -> tuple[frozenset[str], dict[str, OSError]]:
    """Returns the addresses in NODES and those that the DNS names in SERVICES resolve to, and each lookup's error."""
    found, errors = set(options.nodes), dict[str, OSError]()
    for service in options.services:
        host, port = split_address(service)
        try:
            found.update(join_address(address, port) for address in (await resolve(host))[:MAX_ADDRESSES])
        except OSError as error:
            logger.debug("dref: the service %s cannot be looked up: %s", host, error)
            errors[service] = error
    return frozenset(found), errors


def own_address(options: RaftOptions, port: int, places: Iterable[str] = ()) -> str:
    """Returns the "host:port" at which other nodes reach this Raft node, which listens on `port`.

    It prefers ADVERTISE, then BIND unless that is a wildcard, then the source address of a route to one of `places`,
    and last this host's name. Host names in `places` are skipped.
    """
    if options.advertise:
        return options.advertise
    if options.bind not in ("0.0.0.0", "::"):  # noqa: S104 -- only a comparison
        return join_address(options.bind, port)
    for place in sorted(places):
        host, other_port = split_address(place)
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            try:
                probe.connect((socket.inet_pton(family, host) and host, other_port))  # asks the routing table only
                return join_address(str(probe.getsockname()[0]), port)
            except OSError:
                continue
    return join_address(socket.gethostname(), port)
