"""Pauses a thread before each line of `streams/` in turn, and checks what the process shows and is notified of.

    python -m tests.streams.switches [TOPIC or SCENARIO ...]

Begin with `scenarios.py`. A schedule has one pause, so the sweep misses races that need two, and most within a line.
"""
