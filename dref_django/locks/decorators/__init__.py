"""Locks as decorators, and their names from a function's arguments. Begin with `decorator.py`."""
