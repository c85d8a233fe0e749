"""The manual's `LOGGING` mails each failure of a schedule or consumer to `ADMINS`, and nothing else."""

import json

from tests.support import forked


def test_each_failed_job_sends_one_mail():
    done = forked.run(forked.module("tests.monitoring.mailing_site"))
    assert done.returncode == 0, done.stderr
    of_consumer, of_schedule = json.loads(done.stdout)
    assert "consumer 'orders:billing'" in of_consumer["subject"]
    assert "schedule" in of_schedule["subject"]
    for mail in (of_consumer, of_schedule):
        assert mail["to"] == ["ann@example.com"]
        assert "Traceback" in mail["body"]
        assert "out of paper" in mail["body"]
