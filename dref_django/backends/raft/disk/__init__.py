"""Term, vote, log and snapshot of a node, durable in one SQLite file. Begin with `storage.py`."""
