"""Notices that the store behind an alias has lost values. Without this, they would just read as defaults.

A store gets a random id at its first use, and a tally that rises while values change. The project's database remembers
both. Begin with `guard.py`, by which each process compares them in the background.
"""
