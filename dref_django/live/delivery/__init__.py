"""Brings changes and events to all pages of this process, encoded once. Begin with `fanout.py`."""
