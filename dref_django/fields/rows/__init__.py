"""What `article.views` gives: the ref of one row. Begin with `descriptor.py`, then `row_refs.py`."""
