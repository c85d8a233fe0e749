"""Blocks on querysets, and open pages that poll for them."""

import pytest

from tests.live.polling.client import Poller
from tests.tags.blocks import render, states
from tests.tracking.orders.models import Customer

commits = pytest.mark.django_db(transaction=True)
commits_anywhere = pytest.mark.django_db(transaction=True, databases=["default", "pg"])


def block_on(rows, options=""):
    (state,) = states(render("{% dref_block rows " + options + " %}{% enddref_block %}", rows=rows))
    return state


def names_for(rows):
    return [ref["name"] for ref in block_on(rows)["refs"]]


def customers(count=3):
    """Their keys are fixed, so that no two of them share a bucket."""
    return [Customer.objects.create(pk=pk) for pk in range(1, count + 1)]


class Pages:
    """An open page for each queryset. One poll serves them all."""

    def __init__(self, querysets):
        self._names = [set(names_for(rows)) for rows in querysets]
        self._poller = Poller(*set().union(*self._names))
        self.refreshed()

    def refreshed(self):
        """Returns the numbers of the pages that were told to refresh since the last call."""
        messages = self._poller.poll()
        assert not self._poller.errors
        told = {message["name"] for message in messages}
        return {number for number, names in enumerate(self._names) if names & told}
