"""Lets two of the demo's orders race for the last piece of an item, and says which stocks and errors result."""

import django
from django.core.management import call_command

from tests.recipes.races import interrupt_everywhere
from tests.support.children import say


def main():
    django.setup()
    from example_project import refs, trade
    from example_project.models import Item

    call_command("migrate", verbosity=0)
    refs.ShopSettings.sold_out.set(set(Item) - {Item.ASSAM})
    assam = trade.shelf().filter(item=Item.ASSAM)

    def prepare():
        assam.update(stock=1)
        return [trade.place_order, trade.place_order], lambda: assam.get().stock

    say("raced", *interrupt_everywhere(prepare), trade.DELIVERY)
