"""The steps of a program, and the two models that it runs on."""

import copy
import itertools
import pickle
from contextlib import ExitStack, suppress

from django.apps.registry import Apps
from django.db import connections, models, transaction

from dref_django.fields import DRefCounterField, prefetch_refs

APPS = Apps(["tests.fields.lifecycle"])
FIELDS = ("stock", "credits")
keys = itertools.count(-10, -10)
"""Each program has its own keys. They are negative, so that no automatic key equals one."""


class Item(models.Model):
    title = models.CharField(max_length=9, default="item")
    size = models.IntegerField(default=1)

    class Meta:
        abstract = True
        app_label = "lifecycle"
        apps = APPS

    def __str__(self):
        return self.title


class WithColumns(Item):
    stock = models.IntegerField(default=3)
    credits = models.IntegerField(default=20)

    def save(self, **options):
        key = self.pk
        super().save(**options)
        if key is not None:  # on MySQL, Django replaces a negative key with a huge one
            self.pk = key


class WithRefs(Item):
    stock = DRefCounterField(default=3)
    credits = DRefCounterField(default=20, missing=10)


class Ended(Exception):
    """The program cannot go on, or its results cannot be compared any further."""


def both(number):
    return dict.fromkeys(FIELDS, number)


class Side:
    """The steps that are the same lines of code for both models. Most act on `row`, which starts as the first row."""

    model: type[Item]

    def __init__(self, database, key):
        self.database = database
        self.key = key
        self.numbers = itertools.count(100, 100)
        self.block = None
        self.rows = self.model.objects.using(database)
        self.execute(f"DELETE FROM {self.model._meta.db_table}")  # noqa: S608
        self.rows.bulk_create([self.model(pk=key, **both(40)), self.model(pk=key + 1, **both(7))])
        self.evaluated = self.rows.filter(pk=key)
        (self.row,) = self.evaluated
        self.other = None

    def execute(self, sql):
        with connections[self.database].cursor() as cursor:
            cursor.execute(sql)
            return cursor.fetchall() if cursor.description else None

    def instances(self):
        return [each for each in (self.row, self.other) if each is not None]

    def go_on_with(self, row):
        self.other = self.row
        self.row = row

    # --- instances ------------------------------------------------------------------------------------------------

    def assign(self):
        for name, value in both(next(self.numbers)).items():
            setattr(self.row, name, value)

    def clear_key(self):
        self.row.pk = None

    def clear_key_and_add(self):
        self.row.pk = None
        self.row._state.adding = True

    def take_free_key(self):
        self.row.pk = self.key + 2

    def take_used_key(self):
        self.row.pk = self.key + 1

    def copy(self):
        self.other = copy.copy(self.row)

    def deepcopy(self):
        self.other = copy.deepcopy(self.row)

    def pickle(self):
        self.go_on_with(pickle.loads(pickle.dumps(self.row)))  # noqa: S301

    def construct_copy(self):
        self.go_on_with(self.model(**{name: getattr(self.row, name) for name in FIELDS}))

    def construct_by_key(self):
        self.go_on_with(self.model(pk=self.key))

    def load(self):
        self.go_on_with(self.rows.get(pk=self.key))

    def load_in_list(self):
        self.listed = list(self.rows.order_by("pk"))
        if not self.listed:
            raise self.model.DoesNotExist
        self.go_on_with(self.listed[0])

    def switch(self):
        if self.other is None:
            raise Ended
        self.go_on_with(self.other)

    def full_clean(self):
        self.row.full_clean(validate_unique=False)

    def refresh(self):
        self.row.refresh_from_db(using=self.database)

    def refresh_fields(self):
        self.row.refresh_from_db(using=self.database, fields=["title", *FIELDS])

    # --- saving ---------------------------------------------------------------------------------------------------

    def save(self):
        self.row.save(using=self.database)

    def assign_and_save(self):
        self.assign()
        self.save()

    def save_title(self):
        self.row.save(using=self.database, update_fields=["title"])

    def end_if_no_key_returns(self):
        """On MySQL, a row of columns gets no key from `bulk_create()`. Ours gets one, or an upsert is refused."""
        if self.row.pk is None and not connections[self.database].features.can_return_rows_from_bulk_insert:
            raise Ended

    def bulk_create(self):
        self.end_if_no_key_returns()
        self.rows.bulk_create([self.row])

    def force_insert(self):
        self.row.save(using=self.database, force_insert=True)

    def upsert(self):
        self.end_if_no_key_returns()
        self.assign()
        unique = ["pk"] if connections[self.database].features.supports_update_conflicts_with_target else None
        self.rows.bulk_create([self.row], update_conflicts=True, update_fields=["title", *FIELDS], unique_fields=unique)

    def create(self):
        self.go_on_with(self.rows.create(**both(next(self.numbers))))

    def create_with_defaults(self):
        self.go_on_with(self.rows.create())

    def update_or_create(self):
        self.rows.update_or_create(pk=self.key, defaults=both(next(self.numbers)))

    # --- deleting -------------------------------------------------------------------------------------------------

    def delete(self):
        self.row.delete(using=self.database)

    def delete_evaluated(self):
        self.evaluated.delete()

    def delete_by_second_instance(self):
        self.rows.get(pk=self.key).delete()

    def delete_by_second_queryset(self):
        self.rows.filter(pk=self.key).delete()

    # --- transactions ---------------------------------------------------------------------------------------------

    def begin(self):
        if self.block is not None:
            raise Ended
        self.block = ExitStack()
        self.block.enter_context(transaction.atomic(self.database))

    def commit(self):
        if self.block is None:
            raise Ended
        block = self.block
        self.block = None
        block.close()

    def roll_back(self):
        if self.block is None:
            raise Ended
        transaction.set_rollback(True, self.database)
        Side.commit(self)

    def save_and_roll_back(self):
        self.begin()
        self.save()
        self.roll_back()

    def delete_and_roll_back(self):
        self.begin()
        self.delete_evaluated()
        self.roll_back()

    def close(self):
        with suppress(Ended):
            Side.roll_back(self)


class Refs(Side):
    model = WithRefs

    def each_ref(self, operation):
        number = next(self.numbers)
        for name in FIELDS:
            operation(getattr(self.row, name), number)

    def set(self):
        self.each_ref(lambda ref, number: ref.set(number))

    def get_and_set(self):
        self.each_ref(lambda ref, number: ref.get_and_set(number, ttl=None))

    def compare_and_set(self):
        self.each_ref(lambda ref, number: ref.compare_and_set(ref.get(), number))

    def increment(self):
        self.each_ref(lambda ref, number: ref.increment(number))

    def decrement(self):
        self.each_ref(lambda ref, number: ref.decrement(-number, floor=0))

    def update(self):
        self.each_ref(lambda ref, number: ref.update(lambda old: old + number))

    def unset(self):
        self.each_ref(lambda ref, _: ref.delete())

    def unset_and_set_if_absent(self):
        self.each_ref(lambda ref, number: (ref.delete(), ref.set_if_absent(number)))

    def expire_later(self):
        self.each_ref(lambda ref, _: ref.expire(3600))

    def increment_by_key(self):
        number = next(self.numbers)
        for name in FIELDS:
            getattr(self.model, name).at(self.key, using=self.database).increment(number)

    def prefetch(self):
        prefetch_refs([self.row])

    def read(self):
        self.shown(self.row)

    def shown(self, row):
        return [getattr(row, name).loaded for name in FIELDS]

    def table(self):
        return [self.shown(row) for row in self.rows.order_by("pk")]
