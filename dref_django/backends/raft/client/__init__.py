"""The client in each process: finds the node that serves this machine, and sends it requests exactly once.

Begin with `caller.py`, which sends. `attachment.py` decides whether this process hosts the node.
"""
