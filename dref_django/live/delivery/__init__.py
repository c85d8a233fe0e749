"""Delivers changes and events to all live pages of this process, and encodes each only once. Begin with `fanout.py`."""
