"""What the blocks of live pages depend on."""

from typing import assert_type

from dref_django import Counter, is_refresh, track

from .models import Order

assert_type(track(Order), Counter)
assert_type(is_refresh(), bool)
