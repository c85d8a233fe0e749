"""The backend for Redis and Valkey: one server, a primary found through Sentinel, or a Redis Cluster.

Begin with `backend.py`, then `operations.py`. The commands are the scripts in `lua/`, which `scripts.py` calls.
"""

from django.core.exceptions import ImproperlyConfigured

try:
    import redis as _client  # noqa: F401
except ModuleNotFoundError as error:
    raise ImproperlyConfigured(
        "The redis backend needs the package redis: pip install 'dref-django[redis]'."
    ) from error

from .backend import RedisBackend

__all__ = ["RedisBackend"]
