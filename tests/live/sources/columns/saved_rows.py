"""Makes a row that counts as saved, without a database."""

from tests.live.sources.columns.models import Ticket


def saved(model=Ticket, **values):
    row = model(**{"pk": 7, **values})
    row._state.adding = False
    return row
