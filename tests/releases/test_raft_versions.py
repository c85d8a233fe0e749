"""A node that runs the real 0.1.0 blocks logs and rate limits only if the leader has met it."""

from contextlib import ExitStack

import pytest

from tests.releases.stores import Shop, ShopError, raft_setting, unpack
from tests.support.children import ROOT
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import free_port

pytestmark = pytest.mark.trial


def test_old_node_blocks_the_switch_while_connected_and_must_be_upgraded_if_it_misses_it(tmp_path):
    old = unpack("5c37b41", "package", tmp_path / "release")
    ports = [free_port() for _ in range(3)]

    def start(number, tree=ROOT, timeout=PATIENCE / 2):
        setting = raft_setting(tmp_path / str(number), PORT=ports[number], NODES=[f"127.0.0.1:{p}" for p in ports])
        shop = stack.enter_context(Shop(tmp_path, setting | {"TIMEOUT": timeout}, tree=tree))
        shop.begin("count", 0)
        return shop

    def asks_for_upgrade(node):
        try:
            node.answer()
        except ShopError as error:
            if "install the later release" in str(error):
                return True
        node.begin("count", 0)
        return False

    with ExitStack() as stack:
        nodes = [start(0), start(1), start(2, old)]
        assert [node.answer() for node in nodes] == [0, 0, 0]
        for order in (["take"], ["log", 1]):
            with pytest.raises(ShopError, match=r"Unsupported: .*Upgrade dref_django on"):
                nodes[0].ask(*order)
        for node in nodes:
            node.kill()

        nodes = [start(0), start(1)]
        assert [node.answer() for node in nodes] == [0, 0]
        assert nodes[0].ask("take")
        assert nodes[1].ask("log", 1) == [1]

        returned = start(2, old, timeout=1)
        wait_until(lambda: asks_for_upgrade(returned), "the old node to stop", PATIENCE)
        assert nodes[0].ask("count", 1) == 1
        returned.kill()
        upgraded = start(2)
        assert upgraded.answer() == 1
        assert upgraded.ask("log", 2) == [1, 2]
