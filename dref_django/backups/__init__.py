"""Backs up all refs of a backend to a file, restores them, or copies them to another backend.

Begin with `backup.py`, the shortest of the three operations. `entries.py` decides which entries are included.
"""
