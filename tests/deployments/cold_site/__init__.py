"""A site whose first requests import different things: beside django-redis, with a callback and a mirrored column."""
