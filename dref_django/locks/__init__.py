"""Locks, elections and the other primitives that are built on leases."""
