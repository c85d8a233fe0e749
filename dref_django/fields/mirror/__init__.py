"""Mirrored columns: copies of refs in the row's table, by which the database filters and sorts.

Begin with `flusher.py`, the thread that keeps them up to date. `writer.py` writes them, and `standby.py`
starts a flusher in each serving process.
"""
