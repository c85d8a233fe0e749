"""Settings of a site behind a proxy, which redirects to HTTPS."""

import os

from tests.deployments.settings import *  # noqa: F403

ALLOWED_HOSTS = ["shop.example"]
MIDDLEWARE = ["django.middleware.security.SecurityMiddleware"]
ROOT_URLCONF = "tests.deployments.probed_urls"
SECURE_SSL_REDIRECT = True
SECURE_PROXY_SSL_HEADER = (os.environ["DREF_SITE_PROXY_HEADER"], "https")
