"""How nodes find each other, found a cluster, and change its members. Begin with `network.py`."""
