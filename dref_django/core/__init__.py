"""The base layer. It depends on no backend. Begin with `commands.py`; `store.py` says what each one does."""
