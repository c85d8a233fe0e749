"""Named consumers of a log: one host at a time calls a function for each event, and stores how far it has come.

Begin with `declared.py`, then `runner.py`, which takes a consumer through its events.
"""
