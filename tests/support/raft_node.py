"""A Raft cluster of one node, hosted by the test process."""

from contextlib import closing, contextmanager

from django.test import override_settings

from dref_django.backends import Params
from dref_django.backends.raft.backend import RaftBackend
from dref_django.backends.raft.cluster.inspection import lacks_node
from tests.settings import SECRET_KEY
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until


@contextmanager
def hosted_node(directory):
    # The test that starts the node may have changed SECRET_KEY. Child processes always use that of the settings file.
    with override_settings(SECRET_KEY=SECRET_KEY):
        backend = RaftBackend(Params("raft-node", timeout=PATIENCE / 2, options={"DATA_DIR": directory}))
    with closing(backend):
        backend.attach()  # it returns at once, and tools do not use a folder that has no node yet
        wait_until(lambda: not lacks_node(backend.options), "the node to be created", PATIENCE)
        yield backend
