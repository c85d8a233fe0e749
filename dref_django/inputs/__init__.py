"""Parses typed input for the admin, model forms, the shell, imports and pages. Begin with `reader.py`.

Unknown fields of records are rejected here. Stored data is read by `core/codecs`, which ignores them.
"""
