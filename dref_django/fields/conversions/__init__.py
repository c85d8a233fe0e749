"""Keeps migrations from losing values when a column becomes a ref field, or back. Begin with `migration_guard.py`."""
