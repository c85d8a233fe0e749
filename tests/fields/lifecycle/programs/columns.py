"""Runs a program on columns, to find the results that ref fields must give."""

from .steps import FIELDS, Ended, Side, WithColumns, keys

MISSING = {"stock": 3, "credits": 10}


class Columns(Side):
    """Where a difference allows several results, a column holds a negative number that stands for them."""

    model = WithColumns

    def __init__(self, database, key, allow):
        super().__init__(database, key)
        self.allow = allow
        self.choices = {}
        self.stored = {key: [40, 40], key + 1: [7, 7]}
        self.saved = []
        """The instances that the open transaction has saved, with their origins before that."""
        self.has_operation = False
        """Whether the open transaction has a ref operation."""
        self.has_lost_rows = False
        self.rolled_back = set()
        """The keys of rows whose INSERT was rolled back."""
        self.track(self.row, key)

    # --- what is known about an instance, in attributes that its copies get too -----------------------------------

    def track(self, row, origin):
        row.origin = origin
        row.is_assigned = False
        row.is_deleted = False
        row.is_kept = False
        """Whether it is a copy whose source has changed the row since."""
        if not hasattr(row, "sources"):
            row.sources = []
            row.identity = next(keys)

    def go_on_with(self, row):
        if not hasattr(row, "origin"):
            self.track(row, None if row._state.adding else row.pk)
        super().go_on_with(row)

    def is_plain(self, row):
        """Whether the instance is simply that of a stored row, so that nothing may raise."""
        is_stored = row.pk in self.stored and row.pk == row.origin and not row._state.adding
        return is_stored and not (row.is_assigned or row.is_deleted or self.saved or self.has_lost_rows)

    def possible(self, value):
        return self.choices.get(value, {value})

    def one_of(self, values):
        if len(values) == 1:
            return min(values)
        number = -1 - len(self.choices)
        self.choices[number] = values
        return number

    def shown(self, row):
        return [getattr(row, name) for name in FIELDS]

    def either(self, these, those):
        return [self.one_of(self.possible(a) | self.possible(b)) for a, b in zip(these, those, strict=True)]

    def show(self, row, values):
        vars(row).update(zip(FIELDS, values, strict=True))

    def store(self, key, values):
        self.rows.filter(pk=key).update(**dict(zip(FIELDS, values, strict=True)))

    def after_step(self):
        before = self.stored
        found = self.execute(f"SELECT id, stock, credits FROM {self.model._meta.db_table} ORDER BY id")  # noqa: S608
        self.stored = {key: values for key, *values in found}
        self.has_lost_rows |= bool(before.keys() - self.stored.keys())
        for row in self.instances():
            current = self.stored.get(row.origin)
            if current not in (None, self.shown(row)) and not row.is_assigned and not row.is_kept:
                self.allow("follows")
                self.show(row, self.either(self.shown(row), current))

    def keep_copies(self):
        """Notes that `row` is about to change its stored row, which its copies must not follow."""
        other = self.other
        is_linked = other is not None and self.row.identity in other.sources
        if is_linked and other.origin == self.row.pk and other.origin in self.stored:
            other.is_kept = True

    def note_copy(self):
        self.other.sources = [*self.row.sources, self.row.identity]
        self.other.identity = next(keys)

    def note_saved(self, row, origin):
        was_assigned = row.is_assigned
        is_kept = row.is_kept and origin == row.pk
        self.track(row, row.pk)
        row.is_kept = is_kept
        if self.block is not None:
            self.saved.append((row, origin, was_assigned))

    # --- steps that need such notes ---------------------------------------------------------------------------------

    def assign(self):
        super().assign()
        self.row.is_assigned = True
        self.row.is_kept = False

    def take_used_key(self):
        if self.row.origin in self.rolled_back:  # it has no original any more, like `Item(pk=...)`
            self.allow("only assigned")
            raise Ended
        super().take_used_key()

    def copy(self):
        super().copy()
        self.note_copy()

    def deepcopy(self):
        super().deepcopy()
        self.note_copy()

    def pickle(self):
        super().pickle()
        self.row.sources = []
        self.row.identity = next(keys)
        self.row.is_kept = False

    def construct_copy(self):
        super().construct_copy()
        self.row.is_assigned = True

    def refresh(self):
        super().refresh()
        self.track(self.row, self.row.pk)

    def refresh_fields(self):
        super().refresh_fields()
        is_copy = self.row.origin not in (None, self.row.pk) or self.row.is_deleted
        self.track(self.row, self.row.pk)
        self.row.is_assigned = is_copy  # it holds what it has read, like a column

    def save(self):
        row = self.row
        if row.is_assigned or row.pk not in self.stored or row.origin not in (None, row.pk):
            self.keep_copies()
            super().save()
        elif row.is_deleted:  # it brings back the values that it has kept, but no defaults
            self.allow("only assigned")
            self.show(row, self.either(self.shown(row), self.stored[row.pk]))
            super().save()
        else:
            self.allow("only assigned")
            self.save_title()
        self.note_saved(row, row.origin)

    def save_title(self):
        super().save_title()
        if self.row.origin != self.row.pk:
            self.row.origin = self.row.pk
            self.row.is_kept = False

    def bulk_create(self):
        super().bulk_create()
        self.note_saved(self.row, self.row.origin)

    def force_insert(self):
        super().force_insert()
        self.note_saved(self.row, self.row.origin)

    def upsert(self):
        self.keep_copies()
        super().upsert()
        self.note_saved(self.row, self.row.origin)

    def create(self):
        super().create()
        self.row.is_assigned = True
        self.note_saved(self.row, None)

    def create_with_defaults(self):
        super().create_with_defaults()
        self.note_saved(self.row, None)

    def delete(self):
        key = self.row.pk
        super().delete()
        self.note_deleted([self.row], key)

    def delete_evaluated(self):
        loaded = self.evaluated._result_cache or ()
        super().delete_evaluated()
        self.note_deleted(loaded, self.key)

    def note_deleted(self, known, key):
        for row in self.instances() if key in self.stored else ():
            row.is_deleted |= row.origin == key and any(each.identity in (row.identity, *row.sources) for each in known)

    def update_or_create(self):
        super().update_or_create()
        if self.block is not None:
            unkept = self.model()
            self.track(unkept, None)
            self.saved.append((unkept, None, False))

    def begin(self):
        super().begin()
        self.stored_at_begin = self.stored

    def commit(self):
        super().commit()
        self.saved = []
        self.has_operation = False

    def roll_back(self):
        if self.has_operation:
            self.allow("no rollback")
            raise Ended
        super().roll_back()
        for row in self.instances():
            row.is_deleted &= row.origin not in self.stored_at_begin
        while self.saved:
            row, origin, was_assigned = self.saved.pop()
            row.is_assigned |= was_assigned or origin not in (None, row.origin)
            self.has_lost_rows |= origin != row.origin
            self.rolled_back |= {row.origin} - {None, *self.stored_at_begin}

    # --- ref operations, as a column's code would write them --------------------------------------------------------

    def operate(self, function):
        number = next(self.numbers)
        row = self.row
        is_own = row.pk == row.origin and row.pk is not None
        if is_own and row.pk not in self.stored and not (row.is_deleted and self.block is None):
            self.allow("no row")
            raise Ended
        self.has_operation |= self.block is not None
        self.keep_copies()
        row.is_kept = False
        old = self.stored[row.pk] if is_own and row.pk in self.stored else self.shown(row)
        new = [
            self.one_of({function(name, each, number) for each in self.possible(value)})
            for name, value in zip(FIELDS, old, strict=True)
        ]
        self.show(row, new)
        self.store(row.pk, new)

    def set(self):
        self.operate(lambda name, old, number: number)

    def increment(self):
        self.operate(lambda name, old, number: old + number)

    def unset(self):
        self.operate(lambda name, old, number: MISSING[name])

    get_and_set = compare_and_set = unset_and_set_if_absent = set  # noqa: A003 -- the method
    decrement = update = increment

    def expire_later(self):
        next(self.numbers)

    def increment_by_key(self):
        number = next(self.numbers)
        if self.key not in self.stored:
            self.allow("no row")
            raise Ended
        self.has_operation |= self.block is not None
        old = self.stored[self.key]
        self.store(self.key, [self.one_of({each + number for each in self.possible(value)}) for value in old])

    def prefetch(self):
        self.row.is_kept = False

    def read(self):
        pass
