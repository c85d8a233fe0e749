"""The middleware of a site with rollouts."""

from __future__ import annotations

MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "dref_django.rollouts.visitor.visitor_middleware",
]
