"""Reads what people type, for the admin, model forms, the shell, imports and pages. Begin with `reader.py`.

Stored data is read by `core/codecs`, which ignores unknown fields; here they are refused.
"""
