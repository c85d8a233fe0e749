"""`doctor` shows the messages that SILENCED_SYSTEM_CHECKS lists, but does not fail on them."""

from tests.management.conftest import dref
from tests.management.unreachable import NOWHERE
from tests.support.servers import RedisServer


def test_a_silenced_warning_is_marked_and_only_the_others_fail(settings):
    with RedisServer(extra=["--maxmemory-policy", "volatile-lru"]) as server:
        settings.DREF_BACKEND = f"{server.url}?timeout=60"
        before = dref("doctor", "--json")
        ids = {record["id"] for record in before.records}
        assert before.code == 1
        assert "dref.W022" in ids
        assert not any("silenced" in record for record in before.records)

        settings.SILENCED_SYSTEM_CHECKS = list(ids - {"dref.W022"})
        assert dref("doctor").code == 1

        settings.SILENCED_SYSTEM_CHECKS = list(ids)
        outcome = dref("doctor")
        assert outcome.code == 0
        assert "warning dref.W022 (silenced): " in outcome.out
        outcome = dref("doctor", "--json")
        assert outcome.code == 0
        assert outcome.records == [record | {"silenced": True} for record in before.records]


def test_the_backend_is_still_tested_after_a_silenced_error(settings):
    settings.DREF_BACKEND = NOWHERE
    settings.SILENCED_SYSTEM_CHECKS = ["dref.E020"]
    outcome = dref("doctor")
    assert outcome.code == 1
    assert "error dref.E020 (silenced): " in outcome.out
    assert "error dref.E074: " in outcome.out
