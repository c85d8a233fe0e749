"""Brings stored values along when their model, field or class gets another name.

Begin with `moves.py`, which moves values while both names may be written. `migrating.py` does so during `migrate`.
"""
