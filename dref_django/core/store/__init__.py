"""The pure state machine that defines what each command does. Begin with `store.py`."""
