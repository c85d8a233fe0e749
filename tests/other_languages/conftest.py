"""Runs the manual's examples in Node, with the clients from npm. `make node` installs those."""

import subprocess
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import redis

from tests.other_languages import manual
from tests.support.kinds import installed, make
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.servers import RedisServer


@pytest.fixture
def service(tmp_path):
    """The path for a program that can import the clients."""
    modules = Path(__file__).with_name("node_modules")
    assert modules.is_dir(), "Run `make node`, which installs the clients."
    (tmp_path / "node_modules").symlink_to(modules)
    return tmp_path / "service.mjs"


@pytest.fixture(scope="session")
def own_redis():
    with RedisServer(appendonly=False) as server:
        yield urlsplit(server.url)._replace(path="/2").geturl()


@pytest.fixture
def on_redis(own_redis, service):
    """The options of an empty backend, and the manual's code for it."""
    with redis.Redis.from_url(own_redis) as client:
        client.flushdb()
    for name, script in zip(["change.lua", "lock.lua"], manual.blocks(manual.REDIS, "lua"), strict=True):
        service.with_name(name).write_text(script)
    connect = manual.replaced(manual.CONNECT_TO_REDIS, "redis://localhost:6379/2", own_redis)
    return {"URL": own_redis}, [connect, *manual.blocks(manual.REDIS)]


@pytest.fixture
def on_postgres(postgres_server, own_postgres_tables):
    """The same for PostgreSQL."""
    url = urlsplit(postgres_server.url)._replace(path=f"/{own_postgres_tables}").geturl()
    connect = manual.replaced(manual.CONNECT_TO_POSTGRES, "postgresql://localhost/shop", url)
    return {"DATABASE_ALIAS": own_postgres_tables}, [connect, *manual.blocks(manual.POSTGRES)]


@pytest.fixture(params=["redis", "postgres"])
def node(request, service):
    """Runs a function's body after the manual's code. Returns its output, and its result or error, as a string.

    Django's default backend is on the same server, and has no heartbeat.
    """
    options, code = request.getfixturevalue(f"on_{request.param}")

    def run(body):
        main = f"const result = await (async () => {{\n{body}\n}})().catch((error) => error.message);"
        service.write_text("\n".join([*code, main, "console.log(String(result ?? '')); process.exit();"]))
        return subprocess.check_output(["node", service], cwd=service.parent, text=True, timeout=PATIENCE).strip()

    with installed(make(request.param, request, prefix="dref", options=options, heartbeat=FOR_EVER)):
        yield run
