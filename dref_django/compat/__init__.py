"""Keeps programs of earlier releases running. docs/reference/versions.md lists what is here.

Begin with `modules.py`, the table of old import paths. The main code reaches this package through
`core/deprecation.py`.
"""
