"""`check` and `doctor` notice a URL pattern that takes the polls."""

import pytest
from django.conf.urls.i18n import i18n_patterns
from django.core import checks
from django.test.utils import override_script_prefix
from django.urls import include, path, re_path

from dref_django.management.dref.live_setup import describe
from tests.live.polling.client import page

OURS = path("déjà/", include("dref_django.urls"))
CMS = re_path(r"^(.*)/$", page, name="cms")


@pytest.mark.parametrize("prefix", ["/", "/shop/"])
@pytest.mark.parametrize(
    ("patterns", "is_hidden"),
    [([CMS, OURS], True), (i18n_patterns(CMS, OURS), True), ([OURS, CMS], False), ([CMS], False)],
)
def test_pattern_in_front_of_the_poll_is_reported(settings, prefix, patterns, is_hidden):
    settings.ROOT_URLCONF = type("Urls", (), {"urlpatterns": patterns})
    with override_script_prefix(prefix):
        levels = [each.level for each in checks.run_checks(tags=["dref"]) if each.id == "dref.W046"]
        said = " ".join(describe())
    assert levels == [checks.WARNING] * is_hidden
    assert ("(cms) hides" in said) == is_hidden
    assert ("polling of" in said) == (patterns[0] is OURS)
