"""The admin of a model with ref fields answers a conflict at the commit with its form, and an outage with a 503."""

import re
from contextlib import contextmanager

import pytest
from django import forms
from django.contrib import admin
from django.contrib.admin import ActionLocation
from django.contrib.admin.models import LogEntry
from django.core.files.storage import FileSystemStorage
from django.core.files.uploadedfile import SimpleUploadedFile
from django.db import connections, transaction
from django.db.models.signals import post_delete, post_save
from django.urls import path

from dref_django import Conflict, OutcomeUnknown, Unavailable
from dref_django.backends import get_backend
from dref_django.core.commands import Write
from dref_django.fields.admin import DRefAdminMixin
from tests.admin.forms import Form
from tests.fields.shop.models import Article, Author
from tests.support.kinds import installed, make
from tests.support.servers import RedisServer

pytestmark = [pytest.mark.django_db(transaction=True, databases=["default", "pg"]), pytest.mark.urls(__name__)]
NOTHING_SAVED = "Nothing was saved."
UNCERTAIN = "may or may not have been saved"
NOT_AVAILABLE = "This page is not available right now."


class ArticleAdmin(admin.ModelAdmin):
    fields = ("title", "views", "label")
    list_display = ("id", "title", "views")
    list_editable = ("title", "views")
    actions = ("reset",)

    @admin.action(location=[ActionLocation.CHANGE_LIST, ActionLocation.CHANGE_FORM])
    def reset(self, request, queryset):
        for article in queryset:
            article.views.set(0)


class ArticleInline(admin.TabularInline):
    model = Article
    fields = ("title", "views")
    extra = 0


def site_with(name, *mixins):
    site = admin.AdminSite(name)
    admin.sites.all_sites.discard(site)  # or the system checks of other tests would miss the mixin
    site.register(Article, type("Admin", (*mixins, ArticleAdmin), {}))
    site.register(Author, inlines=[type("Inline", (*mixins, ArticleInline), {})], save_as=True)
    return site


plain = site_with("plain")
article_admin = plain.get_model_admin(Article)
urlpatterns = [path("plain/", plain.urls), path("mixin/", site_with("mixin", DRefAdminMixin).urls)]
PAGES = {
    "form": ("article/{article.pk}/change/", ""),
    "inline": ("author/{article.author_id}/change/", "article_set-0-"),
    "list": ("article/", "form-0-"),
}
"""By name: a URL at which an article is edited, and the prefix of its inputs."""


class AllTo:
    def __init__(self, database):
        self.db_for_read = self.db_for_write = lambda model, **hints: database


class Staff:
    """A user who edits the only article."""

    def __init__(self, client, user_model):
        self.client = client
        client.force_login(user_model.objects.create_superuser("staff"))
        self.article = Article.objects.create(title="old", views=5, author=Author.objects.create(name="a"))
        self.views = Article.views.at(self.article.pk)

    def open(self, page="form", site="plain"):
        """Returns a page's URL, and its data with a new title and 100 views."""
        url, prefix = PAGES[page]
        url = f"/{site}/shop/{url.format(article=self.article)}"
        return url, data_of(self.client.get(url)) | {f"{prefix}title": "new", f"{prefix}views": "100"}

    def messages(self):
        """Returns the messages that the next page shows."""
        return [str(message) for message in self.client.get("/plain/").context["messages"]]

    def stored(self):
        return Article.objects.get().title, self.views.get()


def data_of(response):
    data = Form(response).data
    return {name: value for name, value in data.items() if not re.match(r"_|action|.*__prefix__", name)} | {"_save": ""}


@pytest.fixture
def staff(memory, client, django_user_model):
    return Staff(client, django_user_model)


@pytest.fixture
def staff_on_each_backend(database, settings, client, django_user_model):
    settings.DATABASE_ROUTERS = [AllTo(database)]
    return Staff(client, django_user_model)


@pytest.fixture(params=[False, True], ids=["autocommit", "atomic requests"])
def atomic_requests(request, monkeypatch):
    for alias in ("default", "pg"):
        monkeypatch.setitem(connections.settings[alias], "ATOMIC_REQUESTS", request.param)


@contextmanager
def after_each(signal, *functions):
    """Calls the next of the functions whenever an article sends the signal."""
    waiting = list(functions)

    def receive(**_):
        if waiting:
            waiting.pop(0)()

    signal.connect(receive, Article)
    try:
        yield
    finally:
        signal.disconnect(receive, Article)
    assert not waiting


@contextmanager
def outage(*, of_writes=False, error=Unavailable):
    backend = get_backend()
    execute = backend.execute

    def fail(commands, **options):
        if of_writes and not any(isinstance(command, Write) for command in commands):
            return execute(commands, **options)
        raise error("the backend's own words")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(backend, "execute", fail)
        yield


def fail():
    raise Unavailable("the backend's own words")


def assert_late_conflict_gives_the_form(staff, page, site="plain"):
    url, data = staff.open(page, site)
    with after_each(post_save, staff.views.increment):
        response = staff.client.post(url, data)
    assert response.status_code == 200
    assert "from 5 to 6. Save again" in response.text
    assert "successfully" not in response.text
    assert (staff.messages(), staff.stored(), LogEntry.objects.count()) == ([], ("old", 6), 0)

    assert staff.client.post(url, data_of(response)).status_code == 302
    (message,) = staff.messages()
    assert "changed successfully" in message
    assert staff.stored() == ("new", 100)


def assert_outage_saves_nothing(staff, page, site="plain"):
    url, data = staff.open(page, site)
    with outage(of_writes=True):
        response = staff.client.post(url, data)
    assert response.status_code == 503
    assert f"{NOTHING_SAVED} {NOT_AVAILABLE}" in response.text
    assert "successfully" not in response.text
    assert "own words" not in response.text
    assert (staff.messages(), staff.stored(), LogEntry.objects.count()) == ([], ("old", 5), 0)

    assert staff.client.post(url, data).status_code == 302  # the user reloads the page
    assert staff.stored() == ("new", 100)


FAILURES = pytest.mark.parametrize("check", [assert_late_conflict_gives_the_form, assert_outage_saves_nothing])


@FAILURES
@pytest.mark.usefixtures("atomic_requests")
def test_each_backend(staff_on_each_backend, check):
    check(staff_on_each_backend, "form")


@FAILURES
@pytest.mark.usefixtures("atomic_requests")
@pytest.mark.parametrize(
    ("page", "site"), [("form", "mixin"), ("inline", "plain"), ("list", "plain"), ("list", "mixin")]
)
def test_each_page(staff, check, page, site):
    check(staff, page, site)


@FAILURES
def test_view_that_opens_its_own_transaction(staff, check, monkeypatch):
    monkeypatch.setattr(article_admin, "changeform_view", transaction.atomic(article_admin.changeform_view))
    check(staff, "form")


def test_stopped_server(request, client, django_user_model):
    with RedisServer() as server:
        options = {"URL": server.url}
        with installed(make("redis", request, options=options)):
            staff = Staff(client, django_user_model)
            sent = [staff.open(page) for page in PAGES]
        server.stop()
        with installed(make("redis", request, options=options, timeout=0.1)):
            added = client.post("/plain/shop/article/add/", {"title": "added", "views": "11"})
            responses = [client.post(url, data) for url, data in sent] + [client.get(url) for url, _ in sent]
    assert NOTHING_SAVED in added.text
    for response in (added, *responses):
        assert (response.status_code, NOT_AVAILABLE in response.text) == (503, True)
        assert "no-store" in response["Cache-Control"]
    assert (staff.messages(), Article.objects.get().title) == ([], "old")


def test_second_conflict_at_the_commit_gives_an_error_page(staff):
    def write_the_same_value():
        staff.views.set(5)

    url, data = staff.open()
    with after_each(post_save, write_the_same_value, write_the_same_value):
        response = staff.client.post(url, data)
    assert (response.status_code, NOTHING_SAVED in response.text) == (409, True)
    assert (staff.messages(), staff.stored()) == ([], ("old", 5))


def test_lost_reply_is_not_called_a_rollback(staff):
    url, data = staff.open()
    with outage(of_writes=True, error=OutcomeUnknown):
        response = staff.client.post(url, data)
    assert (response.status_code, UNCERTAIN in response.text, NOTHING_SAVED in response.text) == (503, True, False)
    assert staff.messages() == []


@pytest.mark.usefixtures("atomic_requests")
def test_error_between_the_message_and_the_commit_withdraws_the_message(staff, monkeypatch):
    monkeypatch.setattr(article_admin, "response_post_save_change", lambda *args: fail())
    response = staff.client.post(*staff.open())
    assert (response.status_code, NOTHING_SAVED in response.text, "successfully" in response.text) == (503, True, False)
    assert (staff.messages(), staff.stored()) == ([], ("old", 5))


@pytest.mark.usefixtures("atomic_requests")
@pytest.mark.parametrize("page", ["form", "list"])
def test_failed_save_in_a_commit_hook_neither_repeats_nor_denies_the_users_save(staff, page):
    def save_another():
        with outage(of_writes=True), transaction.atomic():
            Article.objects.create(views=1)

    url, data = staff.open(page)
    with after_each(post_save, lambda: transaction.on_commit(save_another)):
        response = staff.client.post(url, data)
    assert (response.status_code, UNCERTAIN in response.text, NOTHING_SAVED in response.text) == (503, True, False)
    assert (staff.stored(), LogEntry.objects.count()) == (("new", 100), 1)


def test_atomic_requests_still_rolls_back_after_other_errors(staff, monkeypatch):
    url, data = staff.open()
    changeform_view = article_admin.changeform_view
    monkeypatch.setitem(connections.settings["default"], "ATOMIC_REQUESTS", True)
    monkeypatch.setattr(article_admin, "changeform_view", lambda *args: changeform_view(*args) and 1 / 0)
    with pytest.raises(ZeroDivisionError):
        staff.client.post(url, data)
    assert staff.stored() == ("old", 5)


def test_projects_own_conflict_is_raised(staff):
    def conflict():
        raise Conflict

    url, data = staff.open()
    with after_each(post_save, conflict), pytest.raises(Conflict):
        staff.client.post(url, data)


def test_outage_while_the_page_is_rendered(staff, monkeypatch):
    monkeypatch.setattr(article_admin, "list_editable", ())
    monkeypatch.setattr(article_admin, "list_display", [lambda article: article.views.loaded])
    with outage():
        response = staff.client.get("/plain/shop/article/")
    assert (response.status_code, NOT_AVAILABLE in response.text) == (503, True)


def test_outage_of_a_site_whose_layout_needs_a_ref(staff, monkeypatch):
    monkeypatch.setattr(plain, "each_context", lambda request: {"views": staff.views.get()})
    with outage():
        response = staff.client.get("/plain/shop/article/")
    assert (response.status_code, NOT_AVAILABLE in response.text) == (503, True)


def test_action_on_the_form_that_fails_may_have_changed_something(staff):
    url, _ = staff.open()
    with outage():
        response = staff.client.post(url, {"CHANGE_FORM-action": "reset", "_selected_action": staff.article.pk})
    assert (response.status_code, UNCERTAIN in response.text, "reload" in response.text) == (503, True, False)


def test_action_that_fails_may_have_changed_some_rows(staff):
    with outage():
        response = staff.client.post("/plain/shop/article/", {"action": "reset", "_selected_action": staff.article.pk})
    assert (response.status_code, UNCERTAIN in response.text) == (503, True)


@pytest.mark.usefixtures("atomic_requests")
@pytest.mark.parametrize("is_action", [False, True])
class TestDeletion:
    def delete(self, staff, is_action):
        pk = staff.article.pk
        if is_action:
            data = {"action": "delete_selected", "_selected_action": pk, "post": "yes"}
            return staff.client.post("/plain/shop/article/", data)
        return staff.client.post(f"/plain/shop/article/{pk}/delete/", {"post": "yes"})

    def test_works_during_an_outage(self, staff, is_action):
        with outage():
            assert self.delete(staff, is_action).status_code == 302
        assert (len(staff.messages()), Article.objects.count()) == (1, 0)

    def test_receiver_that_needs_the_backend_rolls_it_back(self, staff, is_action):
        with after_each(post_delete, fail):
            response = self.delete(staff, is_action)
        assert (response.status_code, NOTHING_SAVED in response.text) == (503, True)
        assert (staff.messages(), staff.stored()) == ([], ("old", 5))

    def test_commit_hook_that_fails_does_not_deny_it(self, staff, is_action):
        with after_each(post_delete, lambda: transaction.on_commit(fail)):
            response = self.delete(staff, is_action)
        assert (response.status_code, UNCERTAIN in response.text, Article.objects.count()) == (503, True, 0)


class TestUploads:
    @pytest.fixture
    def storage(self, tmp_path, monkeypatch):
        """A storage in which the admin saves an upload. The form's validation reads the file too."""
        storage = FileSystemStorage(tmp_path)

        class UploadForm(forms.ModelForm):
            upload = forms.FileField()

            def clean_upload(self):
                upload = self.cleaned_data["upload"]
                assert upload.read() == b"content"
                return upload

            def save(self, commit=True):
                storage.save("upload", self.cleaned_data["upload"])
                return super().save(commit)

        monkeypatch.setattr(article_admin, "form", UploadForm)
        return storage

    def post(self, staff, during_save):
        url, data = staff.open()
        with after_each(post_save, during_save):
            return staff.client.post(url, data | {"upload": SimpleUploadedFile("a.txt", b"content")})

    @pytest.mark.parametrize("in_memory", [1000_000, 0], ids=["small", "large"])
    def test_second_run_gets_the_whole_file(self, staff, storage, settings, in_memory):
        """The value is the same again, so the second run saves the form."""
        settings.FILE_UPLOAD_MAX_MEMORY_SIZE = in_memory
        assert self.post(staff, lambda: staff.views.set(5)).status_code == 302
        assert [storage.size(name) for name in storage.listdir("")[1]] == [7, 7]
        assert (len(staff.messages()), staff.stored()) == (1, ("new", 100))

    def test_file_that_a_storage_has_closed_must_be_sent_again(self, staff, storage, monkeypatch):
        monkeypatch.setattr(storage, "save", lambda name, content: content.close())
        response = self.post(staff, staff.views.increment)
        assert (response.status_code, "reload this page" in response.text) == (409, True)
        assert (staff.messages(), staff.stored()) == ([], ("old", 6))


def test_save_as_new_keeps_an_inline_row_that_has_only_ref_values(staff, monkeypatch):
    monkeypatch.setattr(ArticleInline, "fields", ["views"])
    url = f"/plain/shop/author/{staff.article.author_id}/change/"
    assert staff.client.post(url, data_of(staff.client.get(url)) | {"_saveasnew": ""}).status_code == 302
    assert [article.views.get() for article in Article.objects.all()] == [5, 5]
