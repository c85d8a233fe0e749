from django.core.cache import cache
from django.http import HttpResponseForbidden


def bans(get_response):
    """Reads the cache before any view runs."""

    def middleware(request):
        if cache.get(f"banned:{request.path}"):
            return HttpResponseForbidden()
        return get_response(request)

    return middleware
