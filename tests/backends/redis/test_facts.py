"""What `dref status` and the admin say about the server."""

from tests.backends.redis.conftest import command
from tests.support.kinds import installed, make


def test_server_is_shown_with_its_own_name_and_version(request, redis_server):
    """The suite runs on Redis or on Valkey, whichever is installed."""
    info = command(redis_server, "INFO", "server")
    name = "Valkey" if "valkey_version" in info else "Redis"
    with installed(make("redis", request)) as backend:
        facts = backend.facts()
    assert (facts["server"].split()[0], facts["version"]) == (name, info[f"{name.lower()}_version"])
