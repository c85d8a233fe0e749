"""Reads what people type, for the admin, model forms, the shell, imports and pages.

`reader.py` reads a whole value, `scalars.py` has Django's form field for each simple type, `lists.py` the inputs
for several values, and `records.py` takes records apart. Stored data is read by `core/codecs`, which ignores unknown
fields; here they are refused.
"""
