"""Moves stored values to their new names when their model, field or class is renamed.

Begin with `moves.py`, which moves values while both names may be written. `migrating.py` does so during `migrate`.
"""
