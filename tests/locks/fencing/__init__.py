"""Every way to write a fenced row, on every kind of model. `writes.py` has the table, and `races.py` runs one race."""
