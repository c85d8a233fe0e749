"""Rate limits that hold across all processes: never more than N in any span of the period.

Begin with `limit.py`. The rule by which backends count is in `core/store/sliding_window.py`.
"""
