"""Tests that the shop's open pages stay up to date.

Run them with `python manage.py test example_project --settings example_project.settings`.
"""

from uuid import uuid4

from django.test import TestCase

from dref_django.testing import live_page

from . import trade
from .models import Item, Product


class LivePageTests(TestCase):
    def setUp(self) -> None:
        trade.make_up_a_past()
        self.assam = Product.objects.get(item=Item.ASSAM)
        self.sencha = Product.objects.get(item=Item.SENCHA)

    def test_shop_follows_orders_and_deliveries(self) -> None:
        page = live_page(self.client, "/")
        trade.place_order(self.assam, "Zora", uuid4())
        assert "Zora" in page.text
        trade.deliver()
        page.assert_current()

    def test_product_is_refreshed_only_for_its_own_orders(self) -> None:
        page = live_page(self.client, f"/shop/product/{self.assam.pk}/", follow=True)
        trade.place_order(self.sencha, "Zora", uuid4())
        assert page.refreshes == 0
        trade.place_order(self.assam, "Zora", uuid4())
        assert page.refreshes == 1
        page.assert_current()
