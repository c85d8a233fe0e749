"""`track(Model)`: a counter that rises after each commit that changed the model's rows.

`statements.py` sees the changes on the connections that `connected.py` finds, `commits.py` waits for their commit, and
`announcer.py` raises the counter.
"""
