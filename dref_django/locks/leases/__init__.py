"""Acquires, renews and releases the leases behind every lock. Begin with `lease.py`, then `renewal.py`."""
