"""Under django-tenants, each use gets its own tenant's value or a clear error, and leaves other tenants alone."""

import json

from tests.ecosystem.tenant_site import tenant_site
from tests.support.examples import ROOT

SHARED = {
    "kept ref": "keep a ref",
    "row in another tenant": "while another tenant is active",
    "at() of both lists in a thread": "also in `SHARED_APPS`",
    "lock(row)": "`lock(row)`",
    "async lock(row)": "`lock(row)`",
    "once()": "`once()`",
    "limit": "rate limit",
    "rollout": "rollout",
    "presence": "`Presence`",
    "track()": "`track()`",
}
"""The exceptions to the rule, each with the words by which the manual names it."""
ERRORS = {
    "at() in a thread",
    "at() in a consumer",
    "at() in async_to_sync()",
    "at() in a thread's async_to_sync()",
    "at() in a thread's asyncio.run()",
    "at() in a command's async_to_sync()",
    "at() beside a job in another tenant",
    "at() of both lists beside such a job",
    "row while the loop is in another tenant",
}
PROGRAM = """
    import json, pathlib
    from tests.ecosystem.tenant_uses import table
    pathlib.Path("table.json").write_text(json.dumps(table()))
"""


def test_each_use_gets_its_own_tenants_value_or_an_error(tmp_path, redis_server, postgres_server):
    with tenant_site(tmp_path, redis_server.url, postgres_server.url) as site:
        site.run(PROGRAM, ROOT_URLCONF="tests.ecosystem.tenant_uses")
    found = json.loads((tmp_path / "table.json").read_text())
    wanted = dict.fromkeys(SHARED, "shared") | dict.fromkeys(ERRORS, "error")
    wrong = [f"{use}: {verdict}" for use, verdict in found if not verdict.startswith(wanted.get(use, "own"))]
    assert not wrong, "\n".join(wrong)
    assert wanted.keys() < dict(found).keys()


def test_manual_names_each_use_that_stays_shared():
    text = " ".join((ROOT / "docs/guide/tenants.md").read_text().split())
    assert [use for use, words in SHARED.items() if words not in text] == []
