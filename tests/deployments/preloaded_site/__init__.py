"""A site that starts its schedules and mirrors in `wsgi.py`, for servers that load it before they fork."""
