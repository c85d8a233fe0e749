"""Notices that the store behind an alias has lost values. Without this, they would just read as defaults.

A store gets a random id at its first use (`store_id.py`), and a tally that rises while values change (`damage.py`). The
project's database remembers both (`database.py`). Each process compares them in the background (`guard.py`).
"""
