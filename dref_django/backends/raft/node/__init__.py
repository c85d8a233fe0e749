"""One member of the cluster: it drives the consensus core, applies its log, and answers clients.

Begin with `state_machine.py` for what is replicated, and with `driver.py` for the order in which things happen.
"""
