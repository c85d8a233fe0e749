import pytest

from dref_django import Counter, start
from dref_django.streams import callbacks

pytestmark = pytest.mark.usefixtures("any_backend")


def test_new_callback_makes_no_request_look_at_the_others(monkeypatch):
    with Counter("old").on_change(print):
        start()
        bound, bind = [], callbacks.Subscription.bind
        monkeypatch.setattr(callbacks.Subscription, "bind", lambda each: bound.append(each) or bind(each))
        with Counter("new").on_change(print) as new:
            callbacks.start_registered()
    assert bound == [new]
