"""Lets two of the demo's orders race, for the last piece or with one key, and says what results."""

from contextlib import suppress
from functools import partial
from uuid import uuid4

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

    product = teapot.get()

    def buy(key):
        with suppress(trade.Refused):
            trade.place_order(product, "Ann", key)

    def prepare(stock, keys):
        teapot.update(stock=stock)
        Order.objects.all().delete()
        return [partial(buy, key) for key in keys], lambda: (teapot.get().stock, Order.objects.count())

    say("raced", *interrupt_everywhere(partial(prepare, 1, [uuid4(), uuid4()])))
    say("repeated", *interrupt_everywhere(partial(prepare, 2, [uuid4()] * 2)))
