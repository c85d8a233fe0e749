"""Where a row gets the value of a ref field. Begin with `row_values.py`."""
