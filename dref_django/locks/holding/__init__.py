"""What happens between entering a lock and leaving it, also in a transaction. Begin with `blocks.py`."""
