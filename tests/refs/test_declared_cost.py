from dref_django import Counter
from dref_django.refs.declared import known_ref


class Counted(Counter):
    looks = 0

    @property
    def name(self):
        Counted.looks += 1
        return super().name


def test_unknown_name_is_looked_up_without_a_look_at_other_refs():
    twins = [Counted("twin"), Counted("twin")]
    before = Counted.looks
    assert known_ref("unknown") is None
    assert Counted.looks == before
    del twins[0]
    assert known_ref("twin") is twins[0]
