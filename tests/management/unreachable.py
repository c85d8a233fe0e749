"""The settings of a backend that cannot be reached."""

from tests.settings import NOWHERE_REDIS

NOWHERE = {"BACKEND": "redis", "TIMEOUT": 0.3, "OPTIONS": {"URL": NOWHERE_REDIS}}
