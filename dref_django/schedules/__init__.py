"""Schedules: functions and tasks that the cluster starts at their times, each on one host.

Begin with `declared.py`. `rules.py` decides what is due, and `scheduler.py` starts it.
"""
