"""A project of one file whose list of groups is live. It has no backend, no policy and none of our URLs."""

import os

import django
from django.conf import settings

from tests.browser.transports.wsgi_site import CONTRIB
from tests.settings import MIDDLEWARE, TEMPLATES

POLICIES = {
    "stock": "default-src 'self'",
    # The theme itself needs these exceptions.
    "unfold": "default-src 'self'; script-src 'self' 'unsafe-eval'; style-src 'self' 'unsafe-inline'",
}

urlpatterns = []


def add_policy(get_response):
    def middleware(request):
        response = get_response(request)
        response["Content-Security-Policy"] = POLICIES[settings.THEME]
        return response

    return middleware


def add_views():
    from django.contrib import admin, auth
    from django.contrib.auth.models import Group, User
    from django.contrib.staticfiles.views import serve
    from django.http import HttpResponse
    from django.urls import path
    from djangoql.admin import DjangoQLSearchMixin

    from dref_django.admin import LiveListMixin

    if settings.THEME == "unfold":
        from unfold.admin import ModelAdmin
    else:
        from django.contrib.admin import ModelAdmin

    class GroupAdmin(LiveListMixin, ModelAdmin):
        list_per_page = 4
        list_filter = search_fields = ("name",)
        ordering = ("-pk",)
        actions = ("show",)

        def show(self, request, groups):
            return HttpResponse(f"<p id='chosen'>{''.join(group.name for group in groups)}")

    class QueryAdmin(DjangoQLSearchMixin, GroupAdmin):
        pass

    def sign_in(request):
        auth.login(request, User.objects.get_or_create(username="ann", is_staff=True, is_superuser=True)[0])
        return HttpResponse()

    admin.site.unregister(Group)
    admin.site.register(Group, GroupAdmin)
    with_queries = admin.AdminSite("queries")
    with_queries.register(Group, QueryAdmin)
    urlpatterns.extend(
        [
            path("admin/", admin.site.urls),
            path("queries/", with_queries.urls),
            path("static/<path:path>", serve),
            path("favicon.ico", lambda request: HttpResponse()),
            path("in", sign_in),
        ]
    )


def wsgi():
    from django.core.management import call_command
    from django.core.wsgi import get_wsgi_application
    from django.db import connection

    theme = os.environ["SITE_THEME"]
    themes = [] if theme == "stock" else [theme]
    settings.configure(
        DEBUG=True,
        THEME=theme,
        SECRET_KEY="only-for-tests",
        INSTALLED_APPS=[*themes, *(f"django.contrib.{app}" for app in CONTRIB), "djangoql", "dref_django"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": os.environ["SITE_DATABASE"]}},
        MIDDLEWARE=[*MIDDLEWARE, f"{__name__}.add_policy"],
        SESSION_SAVE_EVERY_REQUEST=True,
        TEMPLATES=TEMPLATES,
        ROOT_URLCONF=__name__,
        STATIC_URL="static/",
    )
    django.setup()
    add_views()
    call_command("migrate", verbosity=0)
    connection.close()
    return get_wsgi_application()
