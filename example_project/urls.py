"""The two dashboards and their buttons, the articles, the admin, and what monitoring asks for."""

from __future__ import annotations

from django.contrib import admin
from django.urls import include, path

from dref_django.live.sse import events
from dref_django.monitoring.health import HealthView

from . import articles, shop, views
from .settings import DREF_METRICS

urlpatterns = [
    path("admin/", admin.site.urls),
    path("health/", HealthView.as_view()),
    path("dref/events/", events),  # for pages that get no websocket
    path("", include("dref_django.live.ofrep")),  # for clients of OpenFeature
    path("shop/", shop.dashboard, name="shop"),
    path("shop/order/", shop.order, name="order"),
    path("shop/rush/", shop.rush, name="rush"),
    path("shop/ship/", shop.ship_all, name="ship-all"),
    path("shop/ship/<int:pk>/", shop.ship, name="ship"),
    path("", views.dashboard, name="dashboard"),
    path("articles/", articles.articles, name="articles"),
    path("articles/<int:pk>/read/", articles.read, name="read"),
    path("articles/<int:pk>/like/", articles.like, name="like"),
    path("click/", views.click, name="click"),
    path("maintenance/", views.switch_maintenance, name="maintenance"),
    path("roll-out/", views.roll_out, name="roll-out"),
    path("moods/<str:mood>/", views.vote, name="vote"),
    path("say/", views.say, name="say"),
    path("report/", views.start_report, name="report"),
    path("make-room/", views.make_room, name="make-room"),
]

if DREF_METRICS:
    from dref_django.monitoring import metrics

    urlpatterns.append(path("metrics/", metrics.scrape))
