"""The health view, as docs/operations/monitoring.md routes it."""

from django.conf import settings
from django.urls import path

from dref_django.monitoring.health import HealthView

urlpatterns = [path("health/dref/", HealthView.as_view(timeout=settings.DREF_BACKEND["TIMEOUT"]))]
