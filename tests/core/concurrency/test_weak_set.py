"""`SharedWeakSet`. `tests/faults/test_shared_containers.py` tests its users."""

from dref_django.core.concurrency.weak_set import SharedWeakSet


class Member:
    pass


def test_member_stays_until_it_is_discarded_or_collected():
    members, kept, discarded = SharedWeakSet(), Member(), Member()
    for member in (Member(), kept, kept, discarded):
        members.add(member)
    members.discard(discarded)
    members.discard(discarded)
    assert list(members) == [kept]
    members.clear()
    assert not list(members)
