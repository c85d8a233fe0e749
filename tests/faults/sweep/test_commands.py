"""`manage.py dref`. The exit codes 69 and 70 count as `Unavailable` and `OutcomeUnknown`."""

import io
import logging

import pytest
from django.core.management import CommandError

from dref_django import Counter, DRef, Flag, Limit, Log, OutcomeUnknown, Unavailable, backends, schedule
from dref_django.core.commands import Acquire
from dref_django.locks.inspection import lock_info
from dref_django.management.commands.dref import Command
from dref_django.management.dref import copy
from dref_django.management.dref.console import exits
from tests.faults.sweep.exceptions import CLEAN_UP, COMMAND, IN_PART
from tests.faults.sweep.outages import BRIEF_LEASE, InterruptibleMemory
from tests.faults.sweep.states import flag_state, log_state, prepare_flag, ref_state, schedule_state, store_with_history
from tests.fields.shop.models import Article
from tests.support.kinds import installed

ERRORS = {exits.UNAVAILABLE: Unavailable, exits.OUTCOME_UNKNOWN: OutcomeUnknown}


def command(*arguments):
    """Returns a function that runs a command. `call_command` would spend most of the time building the parser."""
    options = vars(Command().create_parser("manage.py", "dref").parse_args(list(map(str, arguments))))

    def run():
        errors = io.StringIO()
        try:
            Command(io.StringIO(), errors).handle(**options)
        except CommandError as error:
            if error.returncode not in ERRORS:
                raise
            raise ERRORS[error.returncode](str(error)) from error
        logging.getLogger(__name__).warning(errors.getvalue())  # the sweep looks for warnings in the log

    return run


@pytest.mark.parametrize("arguments", [("set", "a", 6), ("add", "a"), ("delete", "a")], ids=lambda each: each[0])
def test_change(sweep, arguments):
    counter = Counter("a", history=10)
    sweep(command(*arguments), ref_state(counter), lambda: counter.set(5))


@pytest.mark.parametrize(
    ("arguments", "allowed"),
    [(("set", "a", 6), COMMAND), (("add", "a"), CLEAN_UP), (("delete", "a"), COMMAND)],
    ids=["set", "add", "delete"],
)
def test_change_that_erases_a_history(sweep, arguments, allowed):
    counter = Counter("a", history=0)
    sweep(command(*arguments), ref_state(counter), lambda: store_with_history("a", 5), allowed=allowed)


def test_delete_a_flag(sweep):
    flag = Flag("sale")
    sweep(command("delete", "sale"), flag_state(flag), lambda: prepare_flag(flag, 10, False), allowed=COMMAND)


def test_rollout(sweep):
    flag = Flag("sale")
    sweep(command("rollout", "sale", "--percent", 50), flag.state, lambda: prepare_flag(flag, 10), allowed=COMMAND)


@pytest.mark.parametrize("option", [["--append", 1], ["--clear", "--yes"], ["--delete", "--yes"]], ids=str)
def test_log(sweep, option):
    log = Log("events")
    sweep(command("log", "events", *option), log_state(log), lambda: log.append(0))


def test_reset_a_limit(sweep):
    limit = Limit("api", "5/h")
    sweep(command("limits", "api", "ann", "--reset"), lambda: limit.usage("ann")[0].used, lambda: limit.take("ann"))


@pytest.mark.parametrize(
    "option", [["--pause", "report"], ["--run", "report"], ["--change-times", "report", "@every 2h"]], ids=str
)
def test_schedules(sweep, own_schedules, option):
    schedule(every=3600, name="report")(lambda: None)
    sweep(command("schedules", *option), schedule_state)


def test_break(sweep):
    sweep(
        command("break", "a"),
        lambda: lock_info("a") is None,
        lambda: sweep.backend.execute([Acquire("lock:a", "another/1", BRIEF_LEASE)]),
    )


@pytest.mark.django_db(transaction=True)
class TestRows:
    def test_prune(self, sweep):
        def leave_orphans():
            for pk in (1, 2):
                Article.objects.create(pk=pk, views=5)
            Article.objects.all()._raw_delete("default")

        sweep(
            command("prune", "shop.Author", "shop.Article", "--delete", "--older-than", 0, "--database", "default"),
            lambda: [Article.views.at(pk).get() for pk in (1, 2)],
            leave_orphans,
            allowed=COMMAND,
        )

    def test_rename(self, sweep):
        sweep(
            command("rename", "default/shop.Article.supply", "shop.Article.stock"),
            lambda: (ref_state(Counter("shop.article.1.supply"))(), ref_state(Article.stock.at(1))()),
            lambda: store_with_history("shop.article.1.supply", 41),
        )

    def test_mirror(self, sweep):
        def leave_columns_behind():
            Article.objects.all().delete()
            article = Article.objects.create()
            article.score.increment()
            article.hot.set(True)

        sweep(
            command("mirror", "--once", "--database", "default"),
            lambda: list(Article.objects.values_list("score", "hot")),
            leave_columns_behind,
            allowed=COMMAND,
        )


class TestBackups:
    def fill(self):
        Counter("sold").set(5)
        Log("events").append("saved")

    def state(self):
        return Counter("sold").get(), DRef("other", "").get(), log_state(Log("events"))()

    def test_backup(self, sweep, tmp_path):
        path = tmp_path / "refs.backup"

        def prepare():
            path.unlink(missing_ok=True)
            self.fill()

        sweep(command("backup", path), path.exists, prepare)

    @pytest.mark.django_db(transaction=True)
    @pytest.mark.parametrize("option", ["--missing", "--replace"])
    def test_restore(self, sweep, tmp_path, option):
        path = tmp_path / "refs.backup"
        with installed(InterruptibleMemory()):
            self.fill()
            command("backup", path)()
        sweep(command("restore", path, option), self.state, lambda: DRef("other", "").set("x"), allowed=IN_PART)

    def test_copy(self, sweep, monkeypatch):
        source = InterruptibleMemory()
        with installed(source):
            self.fill()
        stores = {"--from": lambda: source, "--to": backends.get_backend}  # a new memory backend would be empty
        monkeypatch.setattr(copy.CopyCommand, "_backend", lambda self, option, *names: stores[option]())
        sweep(command("copy", "--from", "old", "--to", "new", "--once", "--overwrite"), self.state, allowed=COMMAND)
