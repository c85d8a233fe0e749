"""The admin's pages of flags and their rollouts. Begin with `flags.py`."""
