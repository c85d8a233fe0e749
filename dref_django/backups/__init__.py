"""Takes all refs of a back end elsewhere: into a file and back, or into another back end.

Begin with `backup.py`, the shortest of the three operations. `entries.py` decides what is taken along.
"""
