"""Every backend of this project keeps the contract."""

import pytest

from dref_django.backends import Backend
from dref_django.backends.base import takes_add_within
from dref_django.core.commands import SINCE
from dref_django.testing.conformance import BackendConformance
from tests.testing.conformance.conftest import MakePair


class Conformance(BackendConformance):
    kind: str

    @pytest.fixture
    def backend(self, make_pair: MakePair) -> Backend:
        return make_pair(self.kind)[0]

    def test_no_command_is_left_out(self, backend):
        assert all(map(backend.supports, SINCE))
        assert takes_add_within(backend)


class Served(Conformance):
    @pytest.fixture
    def peer(self, make_pair: MakePair) -> Backend:
        return make_pair(self.kind)[1]


class TestMemory(Conformance):
    kind = "memory"


class TestRedis(Served):
    kind = "redis"


@pytest.mark.matrix
@pytest.mark.posix
class TestRedisCluster(Served):
    kind = "cluster"


@pytest.mark.trial
class TestRedisClusterWithShardedNotices(Served):
    kind = "sharded"


class TestPostgres(Served):
    kind = "postgres"


class TestRaft(Served):
    kind = "raft"


@pytest.mark.matrix
@pytest.mark.posix
class TestRaftCluster(Served):
    kind = "nodes"
