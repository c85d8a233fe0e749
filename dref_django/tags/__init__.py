"""The template tags, one kind per module. `templatetags/dref.py` registers them.

Begin with `values.py`, the tag `dref`. `elements.py` has what all tags share. `arguments.py` and `paths.py` turn a
tag's first argument into a ref or a live column.
"""
