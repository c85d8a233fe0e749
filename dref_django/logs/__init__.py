"""Bounded logs of numbered events. A reader continues from its position, so it misses nothing while disconnected.

Begin with `log.py`, then `pages.py`, the stored form.
"""
