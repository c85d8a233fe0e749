"""A Raft node whose log handler always raises."""

import logging

from tests.backends.raft import bare_node
from tests.core.failing_handler import break_logging

if __name__ == "__main__":
    logging.raiseExceptions = False  # the cluster's driver accepts nothing on stderr
    break_logging()
    bare_node.main()
