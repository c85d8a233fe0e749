"""Promises of SECURITY.md about the view for metrics."""

import pytest

from dref_django.monitoring.metrics import scrape_with_token


@pytest.mark.parametrize(
    "header", ["", "Bearer", "Bearer ", "Bearer sesam", "Bearer sesame2", "Basic sesame", "sesame"]
)
def test_metrics_are_refused_without_the_bearer_token(rf, header):
    assert scrape_with_token("sesame")(rf.get("/", headers={"Authorization": header})).status_code == 401


def test_metrics_are_shown_for_the_bearer_token(rf, dref_isolated):
    assert scrape_with_token("sesame")(rf.get("/", headers={"Authorization": "Bearer sesame"})).status_code == 200
