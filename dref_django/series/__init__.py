"""Statistics with a past: values summed up per minute, hour or any other step, and kept for a time.

Begin with `series.py`. A value waits in `pending.py` until `writing.py` stores it.
"""
