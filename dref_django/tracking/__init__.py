"""Provides `track(Model)`: a counter that is incremented after each commit that changed the model's rows.

Begin with `statements.py`, which sees the changes. `commits.py` waits for their commit. `columns.py` has the
list of live columns, and `stored_values.py` tells whether an instance still has their stored values.
For `track(by=...)`, begin with `parents.py`.
"""
