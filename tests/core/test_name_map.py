from hypothesis import given
from hypothesis import strategies as st

from dref_django.core.sorted_names import NameMap

names = st.text("ab\U0010ffff", max_size=3)


@given(st.lists(st.tuples(names, st.booleans())), names)
def test_finds_the_values_under_a_prefix(changes, prefix):
    found = NameMap()
    for name, is_added in changes:
        if is_added:
            found[name] = name
        elif name in found:
            del found[name]
    assert found.under(prefix) == sorted(name for name in found if name.startswith(prefix))
