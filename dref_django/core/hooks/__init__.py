"""Hooks into Django and asgiref to find out which transaction, request and call chain the caller is in.

Begin with `transaction_end.py`. docs/reference/footprint.md lists what is wrapped for it.
"""
