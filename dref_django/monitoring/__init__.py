"""Health, metrics, tracing and system checks. Begin with `probes.py`, the table of what can be wrong."""
