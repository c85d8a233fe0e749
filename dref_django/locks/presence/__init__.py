"""Lists who is connected or at work, over all processes. Begin with `presence.py`."""
