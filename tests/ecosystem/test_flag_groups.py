"""A flag's form in projects whose groups are not simply those of django.contrib.auth."""

import pytest

from tests.ecosystem.tenant_site import tenant_site
from tests.fields.site import ModelSite

USERS = """
    from django.contrib.auth.models import AbstractBaseUser, UserManager
    class Team(models.Model):
        name = models.TextField()
    class Person(AbstractBaseUser):
        username = models.CharField(max_length=20, unique=True)
        USERNAME_FIELD, objects, is_staff = "username", UserManager(), True
        has_perm = has_module_perms = lambda *args: True
        {}
"""
ADMIN = """
    from django.contrib import admin
    from django.contrib.auth import get_user_model
    from django.test import RequestFactory
    from django.urls import path, resolve
    from django.contrib.messages.storage.cookie import CookieStorage
    from dref_django import Flag
    from tests.admin.forms import Form
    urlpatterns = [path("admin/", admin.site.urls)]
    settings.ROOT_URLCONF = sys.modules["urls"] = type("urls", (), {"urlpatterns": urlpatterns})
    user, flag = get_user_model().objects.create(username="ann"), Flag("search")
    user.is_staff = user.is_superuser = True
    def page(**posted):
        url = "/admin/dref_django/ref/flags/search/change/"
        request = RequestFactory().post(url, posted) if posted else RequestFactory().get(url)
        request.user, request._messages, request._dont_enforce_csrf_checks = user, CookieStorage(request), True
        response = resolve(url).func(request, object_id="search")
        return response if posted else response.render()
    flag.roll_out(groups=["stored"])
    shown = page()
    form = Form(shown)
"""


def with_admin(site):
    context = {"context_processors": ["django.template.context_processors.request"]}
    templates = {"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True, "OPTIONS": context}
    apps = [*site.settings["INSTALLED_APPS"], "django.contrib.admin"]
    shared = [*site.settings.get("SHARED_APPS", ()), "django.contrib.admin"]
    site.settings |= {"INSTALLED_APPS": apps, "SHARED_APPS": shared, "TEMPLATES": [templates], "STATIC_URL": "/s/"}


@pytest.mark.parametrize(
    ("field", "entry"), [("groups = models.ManyToManyField(Team)", "add-groups"), ("", "typed-groups")]
)
def test_custom_user_model(tmp_path, redis_server, field, entry):
    site = ModelSite(tmp_path, redis_server.url)
    site.models(USERS.format(field))
    site.settings["INSTALLED_APPS"] += ["django.contrib.auth", "django.contrib.contenttypes"]
    site.settings |= {"AUTH_USER_MODEL": "shop.Person", "MIGRATION_MODULES": {"shop": None, "admin": None}}
    with_admin(site)
    site.run(f"""
    call_command("migrate", run_syncdb=True, verbosity=0)
    Team.objects.create(name="beta")
    {ADMIN}
    assert form.boxes.get("add-groups") == {["beta"] if field else None} and "{entry}" in form.data
    page(**form.data | {{"{entry}": "beta"}})
    assert flag.rollout.get().groups == {{"stored", "beta"}}
    """)


def test_groups_of_tenants_are_kept_and_added_by_name(tmp_path, redis_server, postgres_server):
    with tenant_site(tmp_path, redis_server.url, postgres_server.url) as site:
        with_admin(site)
        site.run(f"""
    call_command("migrate_schemas", "admin", "--shared", verbosity=0)
    {ADMIN}
    assert "do not exist" not in shown.text and "typed-groups" in form.data
    page(**form.data | {{"typed-groups": "beta"}})
    assert flag.rollout.get().groups == {{"stored", "beta"}}
    """)
