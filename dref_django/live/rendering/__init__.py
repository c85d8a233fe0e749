"""Turns values into what template tags show. Begin with `render.py`."""
