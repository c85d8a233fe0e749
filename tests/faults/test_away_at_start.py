"""A process starts while its server is away: flags are unknown, at once, until it is back."""

import asyncio
import logging

import pytest

from dref_django import DRef, Flag, Unavailable
from dref_django.monitoring import health
from tests.faults.labs import Lab
from tests.faults.time_limits import in_time, time_limit
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until


def test_peek_does_not_guess_and_recovers(lab: Lab, caplog: pytest.LogCaptureFixture) -> None:
    with lab.here(proxied=False) as direct:
        for name in ("beta", "closed"):
            Flag(name, using=direct).set(True)
    lab.proxy.refuse()
    with lab.here(timeout=FOR_EVER) as alias, caplog.at_level(logging.WARNING, "dref_django"):
        beta, closed = Flag("beta", using=alias, unavailable="default"), Flag("closed", using=alias)
        with time_limit(0.3, alias):
            assert isinstance(in_time(closed.peek), Unavailable)
            assert "are unknown" in health.check(alias).reasons[-1]
            with pytest.raises(Unavailable, match="did not wait"):
                DRef("no default", using=alias).peek()
        assert in_time(lambda: [beta.peek() for _ in range(100)]) == [False] * 100
        assert sum("are unknown" in record.getMessage() for record in caplog.records) == 1
        lab.proxy.accept()
        wait_until(beta.peek, "the true value", PATIENCE)
        assert closed.peek()


def test_first_peek_works_in_an_event_loop(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dref_django.refs.base.LONGEST_BLOCK", PATIENCE)
    with lab.here() as alias:
        Flag("beta", using=alias).set(True)

        async def view() -> list[bool]:
            return [Flag("beta", using=alias).peek() for _ in range(3)]

        assert asyncio.run(view()) == [True, True, True]
