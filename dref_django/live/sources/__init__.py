"""What pages watch like a ref although it is none: a chart, a room, a flag's result. Begin with `derived.py`."""
