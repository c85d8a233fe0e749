"""What the shop of `test_recovery_page.py` stores. Only that shop's processes import this module."""

from shop.models import Item

from dref_django import Counter, Log, schedule
from dref_django.logs.consumers.states import states
from dref_django.schedules import records

NUMBERS = range(1, 17)
"""There are so many values of each kind that each shard has some, with both odd and even numbers."""
LOGS = {number: Log(f"orders.{number}", keep=100) for number in NUMBERS}

for number, log in LOGS.items():
    log.consumer("billing")(lambda event: None)
    schedule(every="1d", name=f"report.{number}")(lambda: None)


def open_shop():
    for number in NUMBERS:
        Item.objects.create(pk=number, stock=1000)


def pause_schedules():
    for number in NUMBERS:
        records.pause(f"report.{number}", "operator")


def trade(amount, numbers=NUMBERS):
    for item in Item.objects.filter(pk__in=numbers):
        Counter(f"visits.{item.pk}").increment(amount)
        LOGS[item.pk].append(amount)
        records.run_now(f"report.{item.pk}", "operator")  # starts a schedule again whose pause was lost
        item.likes.increment(amount)
        if item.stock.get() >= amount:
            item.stock.decrement(amount)


def values():
    """Returns everything that the shop stores, by name. A value that is missing is false."""
    found = {each.schedule.name: each.state.paused_by or len(each.state.requests) for each in records.statuses()}
    for item in Item.objects.all():
        log = LOGS[item.pk]
        found[f"visits.{item.pk}"] = Counter(f"visits.{item.pk}").get()
        found[log.name] = [event.value for event in log.read()]
        found[log.name] += [f"{each.position.number} billed" for each in states(log) if each.position]
        found[item.likes.name] = item.likes.get()
        found[item.stock.name] = item.stock.get()
    return found
