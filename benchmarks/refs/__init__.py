"""What counters, flags and refs cost."""
