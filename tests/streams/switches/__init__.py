"""Pauses a thread before each line of `streams/` in turn, and checks what the process shows and is notified of.

    python -m tests.streams.switches [TOPIC or SCENARIO ...]

Begin with `scenarios.py`. A schedule has one pause, so the sweep misses a race that needs two, or one within a line.
"""
