"""Threads, tasks and waiting, also under gevent and under a task's time limit.

Begin with `drivers.py`, which runs one generator as sync or async code. `supervisor.py` keeps background work running.
"""
