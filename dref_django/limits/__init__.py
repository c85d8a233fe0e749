"""Rate limits that hold across all processes: never more than N in any span of the period."""
