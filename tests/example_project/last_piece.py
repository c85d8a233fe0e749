"""Lets two of the demo's orders race for the last piece of an item, and says which stocks, orders and errors result."""

from contextlib import suppress

import django
from django.core.management import call_command

from tests.recipes.races import interrupt_everywhere
from tests.support.children import say


def main():
    django.setup()
    from example_project import trade
    from example_project.models import Item, Order, Product

    call_command("migrate", verbosity=0)
    trade.make_up_a_past()
    teapot = Product.objects.filter(item=Item.TEAPOT)

    def buy():
        with suppress(trade.Refused):
            trade.place_order(Item.TEAPOT, "Ann")

    def prepare():
        teapot.update(stock=1)
        Order.objects.all().delete()
        return [buy, buy], lambda: (teapot.get().stock, Order.objects.count())

    say("raced", *interrupt_everywhere(prepare))
