"""Decides which errors we may catch, and what the caller is told. Begin with `caught_errors.py`."""
