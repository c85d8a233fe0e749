"""Determines which database the refs of rows belong to. Begin with `ownership.py`."""
