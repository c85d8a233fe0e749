"""The list of refs shows values as Django prints them."""

from decimal import Decimal

from dref_django import DRef
from dref_django.testing import isolate
from tests.admin.conftest import ROOT


def test_list_prints_values_in_the_language_of_the_page(superuser, settings):
    settings.LANGUAGE_CODE = "de"
    with isolate():
        DRef("shop.price").set(Decimal("12347.60"))
        page = superuser.get(ROOT).content.decode()
    assert '<dref-value name="shop.price" data-formats="{&quot;numbers&quot;:[&quot;,&quot;' in page
    assert ">12347,60</dref-value>" in page
