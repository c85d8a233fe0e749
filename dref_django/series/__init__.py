"""Time series: numbers that are aggregated per minute, hour or any other step, and kept for a limited time.

Begin with `series.py`. A value waits in `pending.py` until `writing.py` stores it.
"""
