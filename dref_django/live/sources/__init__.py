"""Values that pages watch like refs, but that are not refs: charts, rooms, flag results. Begin with `derived.py`."""
