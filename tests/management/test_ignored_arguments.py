"""A command that deletes or overwrites rejects an argument that it would otherwise ignore."""

import pytest

from dref_django import Counter, Log
from dref_django.testing import isolate
from tests.fields.site import ModelSite
from tests.management.conftest import dref


@pytest.mark.django_db(databases=["default", "pg"])
@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("restore saved --replace --using=", "no such alias"),
        ("upgrade --add-stripes invoices --using=", "no such alias"),
        ("log sales --clear --yes --count=1", "--count"),
        ("log sales --delete --yes --count=1", "--count"),
        ("rename shop.Article.hits --discard --from-group=old", "--from-group"),
    ],
)
def test_nothing_is_changed(line, reason, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with isolate():
        invoices = Counter("invoices")
        invoices.set(1)
        assert dref("backup", "saved").code == 0
        invoices.set(4711)
        sales = Log("sales", keep=10)
        sales.append(1)
        done = dref(*line.split())
        assert done.code == 2
        assert reason in done.err
        assert (invoices.get(), sales.info().count) == (4711, 1)


@pytest.mark.trial
def test_only_the_named_node_is_recovered(tmp_path):
    site = ModelSite(tmp_path, None)
    site.settings["DREF_BACKENDS"] = {"default": {"BACKEND": "raft", "OPTIONS": {"DATA_DIR": str(tmp_path / "node")}}}
    site.run('Counter("invoices").set(1)')
    site.run("""
        said = manage("dref cluster recover another --yes")
        assert said.startswith("FAILED The node of this host is "), said
        own = said.partition(",")[0].split()[-1]
        assert "is the only member now" in manage(f"dref cluster recover {own} --yes")
    """)
