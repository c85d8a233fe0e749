"""The base layer. It depends on no back end. Begin with `commands.py`; `store.py` says what each one does."""
