"""The server's side of one connected page. Begin with `connection.py`, which answers its requests."""
