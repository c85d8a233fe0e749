"""The messages between a page and the server, as in docs/internals/protocol.md. Begin with `wire.py`."""
