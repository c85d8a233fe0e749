"""The life of this process: its start as a server, its forks and its exit. Begin with `lifecycle.py`."""
