"""A site whose middleware sets a current tenant."""

import threading

import pytest
from asgiref.local import Local
from django.contrib.auth.models import Group
from django.urls import include, path

from tests.live.access import rendered_site
from tests.live.access.rendered_site import SiteVisitor

urlpatterns = [
    *rendered_site.urlpatterns,
    path("dref/", include("dref_django.urls")),
    path("", include("dref_django.live.ofrep")),
]
in_thread = threading.local()
in_context = Local()
paths = []
OWN = "test.ann"
OTHER = "test.bob"


def names(local=in_thread):
    """Like a manager of django-multitenant, it filters only while there is a current tenant."""
    groups = Group.objects.values_list("name", flat=True)
    if tenant := getattr(local, "tenant", None):
        return groups.filter(user__username=tenant)
    return groups


@pytest.fixture
async def ann(install, settings, policy):
    @install
    def set_tenant(request, get_response):
        paths.append(request.path)
        in_thread.tenant = in_context.tenant = request.user.username
        try:
            return get_response(request)
        finally:
            del in_thread.tenant, in_context.tenant

    paths.clear()
    settings.ROOT_URLCONF = __name__
    settings.DREF_POLICY = policy
    visitor = await SiteVisitor.named("ann")
    await visitor.user.groups.acreate(name=OWN)
    await Group.objects.acreate(name=OTHER)
    return visitor
