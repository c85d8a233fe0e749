"""The recipes that change a column with `F()` work with django-simple-history."""

import pytest

from tests.recipes.whole_site import started
from tests.support.patience import PATIENCE

HISTORY = """
import simple_history
from likes.models import Post
from seats.models import Event
from top_ten.models import Player

for model in (Event, Post, Player):
    simple_history.register(model)
"""


@pytest.fixture(scope="module")
def site(redis_server, tmp_path_factory):
    folder = tmp_path_factory.mktemp("site")
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(folder / "site.sqlite3")}
    with started(folder, database, redis_server.url, PATIENCE, more_models=HISTORY) as run:
        run("from django.core.management import call_command; call_command('migrate', run_syncdb=True, verbosity=0)")
        yield run


@pytest.mark.parametrize(
    ("model", "text", "column"),
    [("seats.Event", "title", "seats"), ("likes.Post", "title", "likes"), ("top_ten.Player", "name", "score")],
)
def test_simple_history_records_an_assignment_and_an_edit_in_the_admin(site, model, text, column):
    assert site(f"""
        from django.apps import apps
        rows = apps.get_model("{model}").objects
        row = rows.create({column}=5)
        row.{column} = 6
        row.save()
        race_the_admin(row, lambda: rows.filter(pk=row.pk).update({column}=7), {text}="Renamed")
        result = list(row.history.order_by("history_id").values_list("{column}", "{text}"))
    """) == [[5, ""], [6, ""], [7, "Renamed"]]
