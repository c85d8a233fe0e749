"""The project's own code: middleware, policies, views and URLs. Each part counts how often it runs."""

import collections
import threading

from django.contrib import admin
from django.contrib.auth.models import Group
from django.core.cache import cache
from django.http import HttpResponse
from django.template import engines
from django.urls import include, path, register_converter
from rest_framework import serializers

from dref_django import Counter
from dref_django.fields.admin import DRefAdminMixin
from dref_django.live.policy import AsRendered

from .models import Item, Note, Vote

calls = collections.Counter()
current = threading.local()
votes = Counter("votes")
PAGE = "{% load dref %}{% dref_script %}{% dref note.owner %}{% dref_block votes %}{{ note }}{% enddref_block %}"


class TokenUser:
    """Like simplejwt's stateless user, it looks up unknown attributes in its claims."""

    is_active = is_authenticated = True

    def __init__(self, claims):
        self.claims = claims

    def __getattr__(self, name):
        return self.claims.get(name)


def middleware(get_response):
    def respond(request):
        calls["middleware"] += 1
        if "Authorization" in request.headers:
            request.user = TokenUser({"pk": 7, "username": "token"})
        current.tenant = request.user.username
        try:
            response = get_response(request)
        finally:
            del current.tenant
        if "seen" in request.COOKIES:
            response.set_cookie("seen", "now")
        return response

    return respond


def notes_of_tenant():
    tenant = getattr(current, "tenant", None)
    notes = Note.objects.filter(owner=tenant) if tenant else Note.objects.all()
    return [f"desk.note.{note.pk}.owner" for note in notes]


def policy(rule, **declared):
    def allows(self, user, ref_name, action):
        calls["policy"] += 1
        return rule(user, ref_name)

    return type("Policy", (AsRendered,), {"allows": allows, **declared})


def owns_a_note(user, name):
    return Note.objects.filter(owner=user.username).exists()


Open = policy(lambda user, name: True)
Closed = policy(lambda user, name: False)
Permission = policy(lambda user, name: user.has_perm("desk.view_note"))
PermissionWithoutTenants = policy(lambda user, name: user.has_perm("desk.view_note"), needs_middleware=False)
Owner = policy(owns_a_note)
OwnerWithoutTenants = policy(owns_a_note, needs_middleware=False)
OneVote = policy(lambda user, name: Vote.objects.get_or_create(voter=user.username)[1])
Tenant = policy(lambda user, name: name in notes_of_tenant())
CachedTenant = policy(
    lambda user, name: name in cache.get_or_set(f"notes.{getattr(current, 'tenant', '')}", notes_of_tenant),
    needs_middleware=True,
)


class Team:
    regex = "[a-z]+"
    to_url = str

    def to_python(self, name):
        calls["converter"] += 1
        if team := Group.objects.filter(name=name).first():
            return team
        raise ValueError(name)


def note(request, pk, team=None):
    calls["view"] += 1
    context = {"note": Note.objects.get(pk=pk), "votes": votes}
    return HttpResponse(engines["django"].from_string(PAGE).render(context, request))


def item(request, pk):
    page = "{% load dref %}{{ item.stock }} left, {% dref item.stock %} live: {{ item.remark }}, {% dref item.remark %}"
    return HttpResponse(engines["django"].from_string(page).render({"item": Item.objects.get(pk=pk)}, request))


@admin.register(Item)
class ItemAdmin(DRefAdminMixin, admin.ModelAdmin):
    list_display = ("pk", "stock", "remark")


class ItemSerializer(serializers.ModelSerializer):
    remark = serializers.ChoiceField(choices=[("", "None"), ("sale", "On sale")])

    class Meta:
        model = Item
        fields = ("stock", "remark")


register_converter(Team, "team")
urlpatterns = [
    path("<int:pk>/", note),
    path("item/<int:pk>/", item),
    path("admin/", admin.site.urls),
    path("dref/", include("dref_django.urls")),
]


class TeamsFirst:
    urlpatterns = (path("<team:team>/", include([path("<int:pk>/", note)])), *urlpatterns)
