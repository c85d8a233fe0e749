"""Tests each operation with an outage at each of its requests. Begin with `sweeping.py`.

Unlike the other fault tests, these are not trials: they are part of `make test`.
"""
