"""Logs of events: numbered, bounded, and read on from a position, so that a reader who was away misses nothing.

Begin with `log.py`, then `pages.py`, the stored form.
"""
