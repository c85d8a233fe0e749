"""Flags that are on for some visitors. Begin with `flag.py`; `evaluation.py` decides for whom a flag is on."""
