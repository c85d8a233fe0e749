"""What `LiveListMixin` renders and checks. tests/browser/admin/test_live_list.py has the open page."""

import re
from datetime import timedelta

import pytest
from django.contrib import admin
from django.contrib.auth.models import Group, Permission, User
from django.template import engines
from django.template.response import TemplateResponse
from django.urls import path
from django.utils import translation

from dref_django.admin import LiveListMixin
from dref_django.tags.mistakes import warn_once
from tests.tags.blocks import REFRESH, states

pytestmark = pytest.mark.django_db

LIST = "/admin/auth/group/"
EDITABLE = {"list_display": ["id", "name"], "list_editable": ["name"]}


@pytest.fixture
def register(settings):
    def registered(**options):
        site = admin.AdminSite()
        site.register(Group, type("GroupAdmin", (LiveListMixin, admin.ModelAdmin), options))
        settings.ROOT_URLCONF = type("Urls", (), {"urlpatterns": [path("admin/", site.urls)]})
        sites.append(site)
        return site.get_model_admin(Group)

    sites = []
    yield registered
    for site in sites:
        site.unregister(Group)  # Django checks every site that still exists


def intervals(response):
    assert response.status_code == 200
    return {state["every"] for state in states(response.text)}


def extending(blocks):
    return engines["django"].from_string('{% extends "admin/change_list.html" %}' + blocks)


def test_permission_to_view_is_enough_and_the_query_is_kept(register, client):
    register(search_fields=["name"])
    user = User.objects.create(username="ann", is_staff=True)
    client.force_login(user)
    assert client.get(LIST, headers=REFRESH).status_code == 403
    user.user_permissions.add(Permission.objects.get(codename="view_group"))
    response = client.get(LIST + "?q=a&o=-1")
    assert intervals(response) == {5}
    assert {state["url"] for state in states(response.text)} == {LIST + "?q=a&o=-1"}


@pytest.mark.parametrize("every", [120, "2m", timedelta(minutes=2)])
def test_attribute_sets_the_interval(register, admin_client, every):
    assert register(live_list_every=every).check() == []
    assert intervals(admin_client.get(LIST)) == {120}


@pytest.mark.parametrize("every", [0, None, "often"])
def test_wrong_interval_fails_the_checks(register, every):
    assert [each.id for each in register(live_list_every=every).check()] == ["dref.E191"]


def test_editable_list_is_not_live_and_a_check_says_so(register, admin_client):
    assert [each.id for each in register(**EDITABLE).check()] == ["dref.W190"]
    assert not intervals(admin_client.get(LIST))


def test_popups_confirmations_and_error_pages_are_not_live(register, admin_client):
    register()
    group = Group.objects.create(name="a")
    assert not intervals(admin_client.get(LIST + "?_popup=1"))
    assert not intervals(admin_client.get(LIST + "?nonsense=1&e=1"))
    assert not intervals(admin_client.post(LIST, {"action": "delete_selected", "_selected_action": group.pk}))


def test_page_of_an_action_is_not_live_even_if_it_extends_the_list(register, admin_client):
    def preview(model_admin, request, groups):
        template = extending("{% block content %}{% block result_list %}Preview{% endblock %}{% endblock %}")
        return TemplateResponse(request, template, {"cl": model_admin.get_changelist_instance(request), "opts": opts})

    opts = register(actions=[preview]).opts
    group = Group.objects.create(name="a")
    response = admin_client.post(LIST, {"action": "preview", "_selected_action": group.pk})
    assert "Preview" in response.text
    assert not intervals(response)


def test_own_template_is_kept(register, admin_client):
    register(change_list_template=extending("{% block result_list %}Our total{{ block.super }}{% endblock %}"))
    response = admin_client.get(LIST)
    assert "</template>Our total" in response.text


def test_template_without_the_block_of_rows_is_logged(register, admin_client, caplog):
    warn_once.cache_clear()
    register(change_list_template=extending("{% block content %}Our board{% endblock %}"))
    assert "Our board" in admin_client.get(LIST).text
    assert "GroupAdmin is not live" in caplog.text


def test_mixin_in_the_wrong_place_is_an_error():
    with pytest.raises(TypeError, match="must come first"):
        type("GroupAdmin", (admin.ModelAdmin, LiveListMixin), {})


def test_refresh_does_not_use_up_messages(register, admin_client):
    register()
    admin_client.post(LIST + "add/", {"name": "a"})
    admin_client.get(LIST, headers=REFRESH)
    assert "was added successfully" in admin_client.get(LIST).text


def test_note_is_translated_and_our_files_have_the_nonce(register, rf, admin_user):
    request = rf.get(LIST)
    request.user = admin_user
    request.csp_nonce = "n0nce"
    with translation.override("de"):
        html = register().changelist_view(request).render().text
    assert "pausiert" in html
    assert "Server nicht erreichbar" in html
    assert len(re.findall(r'admin-live-list\.\w+" nonce="n0nce"', html)) == 2
