"""The calls of `last_release` that involve rows or transactions."""

from collections.abc import Callable
from functools import partial
from importlib import import_module

from django.conf import settings
from django.contrib.auth.models import User
from django.db.transaction import atomic

from dref_django import Flag, track


def calls(take_lock: Callable[[], None]) -> dict[str, Callable[[], object]]:
    model = import_module(settings.ROOT_URLCONF).new_model("Tracked", ())
    track(model)
    row = model.objects.create(title="News")
    beta = Flag("beta")
    beta.roll_out(percent=50)
    return {
        "flag check": partial(beta.on, User(pk=7)),
        "tracked save": row.save,
        "tracked save in atomic": atomic(row.save),
        "lock in atomic": atomic(take_lock),
    }
