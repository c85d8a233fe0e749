"""Serves pages that have no websocket, with one short request at a time. Begin with `view.py`."""
