"""Many kinds of random writes to orders, also through instances that are out of date."""

import copy
import pickle
import random
from contextlib import suppress

from django.core.exceptions import ObjectNotUpdated
from django.db import IntegrityError, connections, transaction
from django.db.models import F, Max, Q, Value
from django.db.models.functions import Concat

from tests.tracking.orders.models import Courier, Customer, GiftOrder, Label, OpenOrder, Order

from .pages import customers

NAMES = ["", "new", "NEW", "paid", "café", "cafe", "a b"]


class Undo(Exception):
    pass


class Writes:
    """Each method `write_...` is one kind."""

    def __init__(self, alias, seed):
        self.connection = connections[alias]
        self.random = random.Random(seed)
        self.customers = customers(4)
        self.couriers = [Courier.objects.create(pk=pk) for pk in (1, 2)]
        self.label = Label.objects.create(pk=1)
        self.last_key = 0
        self.kept = []
        """Instances from earlier writes."""
        for _ in range(12):
            self.write_create()

    def customer(self):
        return self.random.choice(self.customers)

    def courier(self):
        return self.random.choice([*self.couriers, None])

    def name(self):
        return self.random.choice(NAMES)

    def values(self):
        """The keys are given, because SQLite would reuse one after a rollback."""
        self.last_key += 1
        return {"pk": self.last_key, "customer": self.customer(), "courier": self.courier(), "name": self.name()}

    def fresh(self):
        orders = list(Order.objects.order_by("pk")) or [Order.objects.create(**self.values())]
        order = self.random.choice(orders)
        self.kept.append(copy.copy(order))
        return order

    def stale(self):
        order = copy.copy(self.random.choice(self.kept[-5:]))
        order.name = self.name()
        return order

    def never_loaded(self):
        return Order(**self.values() | {"pk": self.fresh().pk})

    def raw(self, sql, *params):
        with self.connection.cursor() as cursor:
            cursor.execute(sql.replace('"', self.connection.ops.quote_name("x")[0]), params)

    def do(self, kind):
        kept = len(self.kept)
        try:
            with transaction.atomic(self.connection.alias):
                getattr(self, kind)()
        except Undo, IntegrityError, ObjectNotUpdated:
            del self.kept[kept:]  # what was loaded in a transaction that rolls back is left to the block's timer

    def do_any(self):
        self.do(self.random.choice(KINDS))

    def write_create(self):
        self.kept.append(Order.objects.create(**self.values()))

    def write_create_and_save(self):
        order = Order.objects.create(**self.values())
        order.name = self.name()
        order.save()

    def write_create_without_parent(self):
        Order.objects.create(**self.values() | {"customer": None})

    def write_create_proxy(self):
        self.kept.append(OpenOrder.objects.create(**self.values()))

    def write_create_child(self):
        values = self.values()
        self.kept.append(GiftOrder.objects.create(id=values.pop("pk"), **values))

    def write_update_or_create(self):
        Order.objects.update_or_create(pk=self.fresh().pk, defaults={"customer": self.customer()})

    def write_bulk_create(self):
        self.kept += Order.objects.bulk_create([Order(**self.values()) for _ in range(2)])

    def write_bulk_create_after_a_change(self):
        order = Order(**self.values())
        order.customer = self.customer()
        Order.objects.bulk_create([order])
        self.kept.append(order)

    def write_bulk_create_ignoring_conflicts(self):
        self.kept += Order.objects.bulk_create([Order(**self.values()), self.never_loaded()], ignore_conflicts=True)

    def write_upsert(self):
        unique = ["id"] if self.connection.features.supports_update_conflicts_with_target else None
        orders = [self.never_loaded()]
        Order.objects.bulk_create(orders, update_conflicts=True, unique_fields=unique, update_fields=["customer"])

    def write_save(self):
        order = self.fresh()
        order.name = self.name()
        order.save()

    def write_save_a_move(self):
        order = self.fresh()
        order.customer = self.customer()
        order.save()

    def write_save_an_expression(self):
        order = self.fresh()
        order.name = Concat(Value("x"), "customer_id", output_field=Order._meta.get_field("name"))
        order.save()

    def write_save_deferred(self):
        order = Order.objects.only("name").get(pk=self.fresh().pk)
        order.name = self.name()
        order.save()

    def write_save_under_another_key(self):
        order = self.fresh()
        order.pk = self.fresh().pk
        order.name = self.name()
        order.save(update_fields=["name"])

    def write_save_never_loaded(self):
        self.never_loaded().save()

    def write_save_a_field_of_never_loaded(self):
        order = self.never_loaded()
        order.save(update_fields=["name"])
        self.kept.append(order)

    def write_save_stale(self):
        self.stale().save()

    def write_save_a_field_of_stale(self):
        self.stale().save(update_fields=["name"])

    def write_save_unpickled(self):
        pickle.loads(pickle.dumps(self.stale())).save()  # noqa: S301

    def write_save_refreshed(self):
        order = self.stale()
        with suppress(Order.DoesNotExist):
            order.refresh_from_db()
            order.courier = self.courier()
            order.save()

    def write_delete(self):
        self.fresh().delete()

    def write_delete_stale(self):
        self.stale().delete()

    def write_delete_after_assigning(self):
        order = self.fresh()
        order.customer = self.customer()
        order.delete()

    def write_delete_a_queryset(self):
        self.customer().orders.filter(name=self.name()).delete()

    def write_cascade(self):
        pk = self.customer().pk
        Customer.objects.filter(pk=pk).delete()
        Customer.objects.create(pk=pk)

    def write_set_null(self):
        pk = self.random.choice(self.couriers).pk
        Courier.objects.filter(pk=pk).delete()
        Courier.objects.create(pk=pk)

    def write_update_of_a_parent(self):
        self.customer().orders.update(name=self.name())

    def write_update_by_key(self):
        Order.objects.filter(pk=self.fresh().pk).update(name=self.name())

    def write_update_in(self):
        Order.objects.filter(customer__in=[self.customer(), self.customer()]).update(courier=self.courier())

    def write_update_null(self):
        Order.objects.filter(courier=None, name=self.name()).update(courier=self.courier())

    def write_update_by_name(self):
        Order.objects.filter(name=self.name()).update(name=self.name())

    def write_update_or(self):
        Order.objects.filter(Q(customer=self.customer()) | Q(name=self.name())).update(name=self.name())

    def write_update_excluding(self):
        Order.objects.exclude(customer=self.customer()).update(deputy=self.courier())

    def write_update_joined(self):
        Order.objects.filter(customer=self.customer(), courier__name="").update(name=self.name())

    def write_update_all(self):
        Order.objects.update(deputy=self.courier())

    def write_move_by_update(self):
        self.customer().orders.filter(name=self.name()).update(customer=self.customer())

    def write_move_by_expression(self):
        Order.objects.filter(customer=self.customer(), pk=self.fresh().pk).update(customer=F("courier"))

    def write_move_by_manager(self):
        self.customer().orders.add(self.fresh())

    def write_remove_by_manager(self):
        order = self.fresh()
        if order.customer:
            order.customer.orders.remove(order)

    def write_bulk_update(self):
        Order.objects.bulk_update([self.stale(), self.never_loaded()], [self.random.choice(["name", "customer"])])

    def write_label(self):
        self.fresh().labels.set(self.random.choice([[], [self.label]]))

    def write_raw_or(self):
        condition = '"orders_order"."customer_id" = %s AND 1 = 1 OR 1 = 1'
        self.raw(f'UPDATE "orders_order" SET "name" = %s WHERE {condition}', self.name(), self.customer().pk)  # noqa: S608

    def write_raw_unquoted(self):
        sql = 'UPDATE "orders_order" SET customer_id = %s WHERE "orders_order"."customer_id" = %s'
        self.raw(sql, self.customer().pk, self.customer().pk)

    def write_several(self):
        for _ in range(3):
            self.do_any()

    def write_and_roll_back(self):
        self.do_any()
        raise Undo

    def querysets(self):
        first, second, *_ = self.customers
        orders = Order.objects
        return [
            *(customer.orders.all() for customer in self.customers),
            *(orders.filter(courier=courier) for courier in (*self.couriers, None)),
            *(orders.filter(name=name) for name in ("new", "cafe", "café")),
            orders.filter(customer__in=[first, second]),
            orders.filter(Q(customer=first) | Q(name="paid")),
            orders.exclude(customer=first),
            first.orders.filter(labels=self.label),
            first.orders.filter(name__in=second.orders.values("name")),
            orders.filter(customer=first).annotate(last=Max("customer__orders__name")),
            first.orders.union(second.orders.all()),
        ]


KINDS = [name for name in vars(Writes) if name.startswith("write_")]
