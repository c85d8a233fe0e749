"""During a deploy, this release and the previous one load the rows and querysets that the other has cached."""

import pytest

from tests.fields.site import ModelSite
from tests.releases.stores import RELEASES, unpack

MODELS = """
class Article(models.Model):
    views = DRefCounterField()
    score = DRefCounterField(mirror=True)
"""
PICKLE = """
import pathlib, pickle
Article.objects.all().delete()
saved = Article.objects.create(pk=1, views=1, score=5)
Article.objects.create(pk=2, views=2)
manage("dref mirror --once")

listed = Article.objects.order_by("pk")
prefetched = listed.with_refs()
assert [row.views.loaded for row in [*listed, *prefetched]] == [1, 2, 1, 2]
lone = Article.objects.get(pk=1)
lone.views.increment()
assigned = Article.objects.get(pk=2)
assigned.views = 9
cached = {
    "listed": listed,
    "prefetched": prefetched,
    "filtered": Article.objects.filter(score__gt=1),
    "rows": [saved, lone, assigned],
}
pathlib.Path("cache").write_bytes(pickle.dumps(cached))
"""
LOAD = """
import pathlib, pickle
Article.views.at(1).set(7)
cached = pickle.loads(pathlib.Path("cache").read_bytes())
shown = {name: [row.views.loaded for row in rows] for name, rows in cached.items()}
assert shown == {"listed": [7, 2], "prefetched": [7, 2], "filtered": [7], "rows": [7, 7, 9]}, shown
assert [row.views.loaded for row in cached["prefetched"].all()][:2] == [7, 2]
assert cached["filtered"].all().count() == 1
"""
SET_UP = """
import dref_django, pathlib
assert "release" in pathlib.Path(dref_django.__file__).parts[-3]
manage("makemigrations shop")
manage("migrate")
"""
COPY = """
for row in cached["rows"]:
    row.pk = None
    row.save()
assert [row.views.get() for row in cached["rows"]] == [7, 7, 9]
"""
PICKLE_COPIES = """
from django.db import transaction
with transaction.atomic():
    uncommitted = Article.objects.create(views=4)
    deleted = Article.objects.create(views=5)
    deleted.delete()
    pathlib.Path("copies").write_bytes(pickle.dumps([uncommitted, deleted, Article(views=lone.views)]))
"""
LOAD_COPIES = """
assert [row.views.loaded for row in pickle.loads(pathlib.Path("copies").read_bytes())] == [4, 5, 2]
"""


@pytest.mark.trial
def test_pickled_rows_and_querysets_load(tmp_path, redis_server):
    site = ModelSite(tmp_path, redis_server.url)
    site.models(MODELS)
    previous = unpack(RELEASES[-1], "package", tmp_path / "release")
    site.run(SET_UP + PICKLE, previous)
    site.run(LOAD + PICKLE + PICKLE_COPIES)
    site.run(LOAD + LOAD_COPIES, previous)
    site.run(LOAD + COPY)
