"""A restore into PostgreSQL changes its refs in bulk, not one by one in dref_batch()."""

import pytest

from dref_django.backends.postgres.statements import BATCH
from dref_django.core.commands import Delete, Read, Write
from tests.backups.conftest import stored
from tests.management.conftest import dref

HOUR = 3_600_000_000


@pytest.mark.parametrize("option", ["", "--missing", "--replace"])
def test_restore_uses_the_fast_statements(new_store, file, monkeypatch, option):
    names = [f"{stem}.{number}" for stem in ("blog", "shop") for number in range(4)]
    source = new_store()
    source.execute([Write(name, 1, ttl=HOUR if name.endswith("1") else None) for name in names])
    assert dref("backup", str(file)).code == 0
    target = new_store("postgres")
    if option:
        target.execute([Write(name, 2) for name in ("blog.0", "blog.1", "extra.1", "extra.2")])
        target.execute([Delete("blog.1")])
    sent = []
    execute = target.pool.execute

    def recording(sql, params, *arguments, **keywords):
        sent.append((sql, params))
        return execute(sql, params, *arguments, **keywords)

    monkeypatch.setattr(target.pool, "execute", recording)
    assert dref("restore", str(file), *option.split()).code == 0
    kept = {"blog.0": 2, "extra.1": 2, "extra.2": 2} if option == "--missing" else {}
    assert stored(target) == dict.fromkeys(names, 1) | kept
    assert [name for name in names if target.execute([Read(name)])[0].left] == ["blog.1", "shop.1"]
    assert not [name for sql, params in sent if sql == BATCH for name in params[3] if name in (*names, "extra.1")]
