"""The middleware of a site with rollouts."""

MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "dref_django.rollouts.visitor.visitor_middleware",
]
