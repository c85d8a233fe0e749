import gc
from unittest import mock

from hypothesis import given
from hypothesis import strategies as st

from dref_django.core.commands import Acquire, Write
from dref_django.core.store import sorted_names
from dref_django.core.store.sorted_names import CHUNK, NameMap, SortedNames
from dref_django.core.store.store import Store

names = st.text("\0a\U0010ffff", max_size=3)


@given(st.sets(names), st.lists(names), names, st.none() | names)
def test_behaves_as_a_sorted_list(present, toggled, prefix, after):
    with mock.patch.object(sorted_names, "CHUNK", 2):
        found = SortedNames(present)
        for name in [*toggled, *sorted(present), *toggled]:
            (found.remove if name in present else found.add)(name)
            present ^= {name}
            assert list(found.under("")) == sorted(present)
            wanted = [each for each in present if each.startswith(prefix) and (after is None or each > after)]
            assert list(found.under(prefix, after)) == sorted(wanted)


def longest_sorted_list(thing):
    """Of names, among all that the thing holds."""
    parts = [part for part in gc.get_referents(thing) if isinstance(part, list | dict | SortedNames)]
    is_names = isinstance(thing, list) and thing and isinstance(thing[0], str)
    return max([len(thing) if is_names else 0, *map(longest_sorted_list, parts)])


def test_a_new_name_moves_few_others():
    store, watched = Store(), NameMap()
    for name in map(str, range(3 * CHUNK)):
        store.apply([Write(name, 1)], 1)
        store.apply([Acquire(name, "p/1", 1)], 1)
        watched[name] = 1
    for thing in (store, Store.load(store.dump()), watched):
        assert 0 < longest_sorted_list(thing) <= CHUNK


prefixed = st.text("ab\U0010ffff", max_size=3)


@given(st.lists(st.tuples(prefixed, st.booleans())), prefixed)
def test_finds_the_values_under_a_prefix(changes, prefix):
    found = NameMap()
    for name, is_added in changes:
        if is_added:
            found[name] = name
        elif name in found:
            del found[name]
    assert found.under(prefix) == sorted(name for name in found if name.startswith(prefix))
