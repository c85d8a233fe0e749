"""Health, metrics, tracing and system checks. Begin with `probes.py`, the table of health probes."""
