"""The demo's admin: a live list of orders, and articles with live counts that are sorted by their mirrored score.

The pages of refs, locks and elections need no line here: they come with `dref_django` in INSTALLED_APPS.
"""

from contextlib import suppress
from typing import TYPE_CHECKING, Any

from django.contrib import admin, messages
from django.contrib.admin.models import LogEntry
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponse
from django.utils.safestring import SafeString

from dref_django import DRefError
from dref_django.admin import LiveListMixin
from dref_django.templatetags.dref import dref

from . import jobs
from .models import Article, Order
from .trade import make_up_a_past
from .work import proofread

if TYPE_CHECKING:
    ArticleBase = admin.ModelAdmin[Article]
    EntryBase = admin.ModelAdmin[LogEntry]
    OrderBase = admin.ModelAdmin[Order]
else:
    ArticleBase = EntryBase = OrderBase = admin.ModelAdmin


@admin.register(Order)
class OrderAdmin(LiveListMixin, OrderBase):
    """Keep this list open while you place orders in the shop."""

    list_display = ("__str__", "placed", "customer", "item", "total", "status")
    list_filter = ("status",)
    list_per_page = 10
    ordering = ("-placed", "-pk")
    search_fields = ("customer", "item")
    actions = ("ship",)

    def changelist_view(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponse:
        """Only for the demo, whose first visitor may come here before the shop."""
        with suppress(DRefError):  # the list itself works while the backend is down
            make_up_a_past()
        return super().changelist_view(request, *args, **kwargs)

    @admin.action(description="Ship selected orders", permissions=["change"])
    def ship(self, request: HttpRequest, orders: QuerySet[Order]) -> None:
        count = orders.update(status=Order.Status.SHIPPED)
        messages.success(request, f"Orders shipped: {count}.")


@admin.register(Article)
class ArticleAdmin(ArticleBase):
    """A form edits views and score, too: what it saves replaces the value that it has shown, and no later one."""

    list_display = ("title", "live_views", "live_score")
    list_per_page = 100
    ordering = ("-score", "pk")
    search_fields = ("title",)
    actions = ("proofread",)

    @admin.display(description="Views")
    def live_views(self, article: Article) -> SafeString:
        return dref(article.views, format="number", empty="0")

    @admin.display(description="Score", ordering="score")
    def live_score(self, article: Article) -> SafeString:
        return dref(article.score, format="number", empty="0")

    @admin.action(description="Proofread (holds a lock for 30 seconds)", permissions=["change"])
    def proofread(self, request: HttpRequest, articles: QuerySet[Article]) -> None:
        """It outlives the request, and holds a lock: there is something to see, and to break, on the page of locks."""
        jobs.start(proofread)
        messages.info(request, "Proofreading begins when its lock is free. The Locks page shows who holds it.")


@admin.register(LogEntry)
class LogEntryAdmin(EntryBase):
    """Who did what in the admin, breaking locks and changing refs included; nothing here can be changed."""

    list_display = ("action_time", "user", "content_type", "object_repr", "change_message")
    list_filter = ("content_type",)
    list_select_related = ("user", "content_type")
    list_display_links = None

    def has_add_permission(self, request: HttpRequest) -> bool:
        return False

    def has_change_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return False

    def has_delete_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return False
