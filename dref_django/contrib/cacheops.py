"""django-cacheops: ends its record of a transaction that has rolled back without a `DatabaseError`.

Otherwise it would never invalidate its cache from this thread again. Ctrl-C and the limits of Dramatiq and gevent must
pass `except Exception`, and `atomic()` swallows a `DatabaseError` of its ROLLBACK.
"""

import sys


def rolled_back(alias: str) -> None:
    if (states := getattr(sys.modules["cacheops.transaction"], "transaction_states", None)) is not None:
        states[alias].clear()
