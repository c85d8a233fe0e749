"""Hooks for the start of this process as a server, for its forks and for its exit. Begin with `lifecycle.py`."""
