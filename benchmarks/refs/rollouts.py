"""What does it cost to ask for whom a flag is on?"""

from collections.abc import Callable
from itertools import cycle
from typing import Any

from benchmarks import harness

VISITORS = 100


def main() -> None:
    harness.set_up("waffle")
    from django.contrib.auth.models import Group, User
    from django.db import connection
    from django.http import HttpRequest
    from django.test.utils import CaptureQueriesContext
    from waffle import flag_is_active
    from waffle.models import Flag as WaffleFlag

    from dref_django import Flag

    beta = Group.objects.create(name="beta")
    User.objects.bulk_create([User(username=f"user-{number}") for number in range(VISITORS)])
    users = list(User.objects.order_by("pk"))
    theirs: Any = WaffleFlag.objects.create(name="bench", percent=10)
    theirs.groups.add(beta)
    theirs.users.add(users[0])
    ours = Flag("bench", using="redis")
    ours.roll_out(percent=10, groups=[beta], users=[users[0]])

    def request(user: User) -> HttpRequest:
        made = HttpRequest()
        made.user = user
        return made

    requests = [request(user) for user in users]
    for each in requests:  # both load the groups of each user once
        assert flag_is_active(each, "bench") in (True, False)
        assert ours.on(each) in (True, False)
    next_request = cycle(requests).__next__
    contenders: dict[str, Callable[[], object]] = {
        "django-waffle flag, local-memory cache": lambda: flag_is_active(next_request(), "bench"),
        "dref_django Flag.on": lambda: ours.on(next_request()),
    }
    harness.rates("a flag for a signed-in visitor: a percentage, a group, a user", contenders)
    rows = []
    for name, ask in contenders.items():
        with CaptureQueriesContext(connection) as queries:
            for _ in requests:
                ask()
        rows.append((name, str(len(queries))))
    harness.table((f"queries of {VISITORS} decisions", "number"), rows)
