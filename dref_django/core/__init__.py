"""The base layer. It depends on no backend. Begin with `commands.py`; `store/` says what each one does."""
