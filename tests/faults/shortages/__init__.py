"""A process is short of threads or descriptors for a moment. Begin with `test_sweep.py`."""
