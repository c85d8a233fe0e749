"""Takes all refs of a backend elsewhere: into a file and back, or into another backend.

Begin with `backup.py`, the shortest of the three operations. `entries.py` decides what is taken along.
"""
