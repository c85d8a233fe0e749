"""After a loss, `restore` gives each mirrored field its newest copy, however often it runs."""

from contextlib import closing

import pytest

from dref_django import DRef
from dref_django.backends.identity import comparison, damage, recovery
from dref_django.backups import backup
from dref_django.backups.file import Footer
from dref_django.core.commands import Add, Delete, Read, Write
from dref_django.fields.databases import aliases
from tests.fields.mirror.flushers import forget
from tests.fields.shop.models import Article
from tests.management.conftest import dref
from tests.support.patience import FOR_EVER

from .shop import SOLD_OUT, BackupShop, columns, stocks, uses_databases

pytestmark = uses_databases
DOUBT = "it is not known whether the file is newer"


@pytest.fixture
def shop(request, tmp_path):
    with closing(BackupShop(request, getattr(request, "param", "redis"), tmp_path)) as shop:
        yield shop


@pytest.fixture
def row(shop):
    """Its ref and its column have 1,000."""
    row = shop.add(1000)
    shop.flush()
    return row


@pytest.fixture
def night(shop, row):
    """A backup with 1,000. Then the stock was sold down to 400, and the store was lost."""
    file = shop.back_up()
    row.score.decrement(600)
    shop.flush()
    shop.lose_store()
    return file


def time_left(shop, ref):
    return shop.backend.execute([Read(ref.name)])[0].left


@pytest.mark.parametrize("shop", ["redis", "cluster"], indirect=True)
@pytest.mark.parametrize("how", ["--replace", "--missing"])
def test_the_newer_of_file_and_column_wins(shop, row, how, caplog):
    later, sold_out, reset = shop.add(50), shop.add(50), shop.add(50)
    shop.flush()
    row.score.decrement(100)
    file = shop.back_up()
    later.score.decrement(5)
    sold_out.score.decrement(49)
    reset.score.delete()
    shop.flush()
    Article.objects.filter(pk=row.pk).update(score_mirror=1000, score_version=1)  # as in an older dump
    shop.lose_store()
    shop.flush()

    assert "the file was newer for 1)" in shop.restore(file, how).out
    assert stocks() == columns() == [900, 45, SOLD_OUT, SOLD_OUT]
    assert f"row {row.pk} had 1000, now 900" in caplog.text
    assert shop.flush().err == ""


def test_file_of_an_earlier_release_is_compared_by_its_time(shop, row, monkeypatch):
    monkeypatch.setattr(backup, "Footer", lambda entries, highest, versions: Footer(entries, highest))
    later = shop.add(50)
    row.score.decrement(100)
    file = shop.back_up()
    later.score.decrement(5)
    Article.objects.filter(pk=later.pk).update(score_mirror=45, score_version=later.score.version())
    shop.lose_store()
    shop.restore(file)
    assert stocks() == [900, 45]


def test_a_clock_that_is_ahead_does_not_make_the_file_newer(shop, row, monkeypatch):
    """As the clock of another shard, which dates the file."""
    ahead = max(shop.backend.server_times()) + int(FOR_EVER) * 1_000_000
    monkeypatch.setattr(shop.backend, "server_times", lambda: [ahead])
    file = shop.back_up()
    row.score.decrement(600)
    shop.flush()
    shop.lose_store()
    shop.run("restore", file, "--ignore-clock")
    assert stocks() == [400]


def test_a_value_keeps_its_expiry_unless_it_has_changed_since(shop, row):
    changed = shop.add(5)
    row.hot.set(True, ttl=FOR_EVER)
    changed.hot.set(True, ttl=FOR_EVER)
    file = shop.back_up()
    changed.hot.set(True)
    shop.flush()
    shop.lose_store()
    assert f"row {changed.pk} in 'default': True, in the file True with an expiry time" in shop.restore(file).err
    assert (row.hot.get(), changed.hot.get()) == (True, True)
    assert time_left(shop, row.hot) > 0
    assert time_left(shop, changed.hot) is None


def test_a_value_that_has_expired_since_stays_expired(shop, row, monkeypatch):
    row.hot.set(True, ttl=FOR_EVER)
    shop.flush()
    file = shop.back_up()
    shop.lose_store()
    later = max(shop.backend.server_times()) + 2 * int(FOR_EVER) * 1_000_000
    monkeypatch.setattr(shop.backend, "server_times", lambda: [later])
    shop.restore(file)
    assert (row.hot.get(), Article.objects.get().hot_mirror) == (False, False)


def test_a_value_that_has_expired_since_replaces_that_of_an_older_file(shop, row, monkeypatch):
    row.hot.set(True)
    older = shop.back_up()
    shop.flush()
    row.hot.set(True, ttl=FOR_EVER)
    newer = shop.back_up()
    shop.lose_store()
    shop.restore(older)
    later = max(shop.backend.server_times()) + 2 * int(FOR_EVER) * 1_000_000
    monkeypatch.setattr(shop.backend, "server_times", lambda: [later])
    shop.restore(newer)
    assert not row.hot.get()


def test_a_sold_out_column_without_a_version_stays_sold_out(shop, row):
    file = shop.back_up()
    row.score.set(SOLD_OUT)
    shop.flush()
    shop.lose_store()
    shop.flush()
    assert f"row {row.pk} in 'default': 1, in the file 1000" in shop.restore(file).err
    assert stocks() == [SOLD_OUT]


@pytest.mark.parametrize("source", ["another store", "after a loss"])
def test_a_later_file_that_proves_nothing_leaves_the_column(shop, row, tmp_path, source):
    if source == "another store":
        shop.lose_store()
        shop.run("accept")
        row.score.set(7)
        file = shop.back_up()
        shop.lose_store()
        shop.run("accept")
    else:
        row.score.set(7)
        damage.note(shop.backend, damage.Cause.EVICTED)
        dref("backup", str(tmp_path / "refs"))
        file = str(tmp_path / "refs.after-loss")
    shop.lose_store()
    assert DOUBT in shop.restore(file).err
    assert stocks() == [1000]


def test_a_file_from_after_unnoticed_damage_leaves_the_column(shop, row):
    row.score.set(7)  # evicted, and then incremented
    file = shop.back_up()
    damage.note(shop.backend, damage.Cause.EVICTED)
    assert DOUBT in shop.restore(file).err
    assert stocks() == [1000]


@pytest.mark.parametrize("how", ["--replace", "--missing"])
def test_a_repeated_restore_undoes_no_sale(shop, row, night, how):
    assert "To roll back and overwrite the columns" in shop.restore(night, how).out
    row.score.decrement(10)
    added = shop.add(30)
    added.score.decrement(1)
    assert DOUBT not in shop.restore(night).err
    assert stocks() == columns() == [390, 29]


def test_a_sale_after_an_interruption_stays_sold(shop, row, night):
    with shop.interrupting(lambda commands: isinstance(commands[0], Write) and commands[0].name == row.score.name):
        assert dref("restore", night, "--replace").code == 70
    row.score.decrement(10)
    assert "0 refs restored" in shop.run("mirror", "--once", "--missing=restore").out
    shop.restore(night)
    assert stocks() == [390]


@pytest.mark.parametrize("how", ["--replace", "--missing"])
def test_sales_after_an_interruption_stay_sold_for_unflushed_and_refilled_rows(shop, row, how):
    new = Article.objects.create(score=1000)
    file = shop.back_up()
    shop.lose_store()
    row.score.set(2000)
    with shop.interrupting(lambda commands: isinstance(commands[0], Write) and commands[0].name == new.score.name):
        assert dref("restore", file, how).code == 70
    row.score.decrement(1500)
    new.score.decrement(10)
    shop.restore(file)
    assert stocks() == [500, 990]


def increment_before_each_write(shop, ref, monkeypatch):
    send = shop.backend.send

    def increment_and_send(commands, now, timeout):
        if any(isinstance(each, Write) and each.name == ref.name for each in commands):
            send([Add(ref.name, 1)], now, timeout)
        return send(commands, now, timeout)

    monkeypatch.setattr(shop.backend, "send", increment_and_send)


def test_replace_restores_a_counter_that_visitors_keep_incrementing(shop, row, night, monkeypatch):
    increment_before_each_write(shop, row.score, monkeypatch)
    shop.restore(night)
    assert stocks() == [400]


def test_a_newer_file_does_not_replace_a_change_that_is_being_made_to_a_restored_ref(shop, row, monkeypatch):
    older = shop.back_up()
    row.score.decrement(600)
    newer = shop.back_up()
    shop.lose_store()
    shop.restore(older)
    increment_before_each_write(shop, row.score, monkeypatch)
    shop.restore(newer)
    assert row.score.get() > 1000
    shop.restore(older)
    assert DOUBT in shop.restore(newer).err


def test_a_ref_that_the_site_sets_meanwhile_is_kept_and_the_others_are_restored(shop, row, monkeypatch):
    other = shop.add(60)
    shop.flush()
    other.score.decrement(10)  # only the file has this sale
    file = shop.back_up()
    shop.lose_store()
    send = shop.backend.send

    def interfere_and_send(commands, now, timeout):
        if any(isinstance(each, Write) and each.name == row.score.name for each in commands):
            send([Write(row.score.name, 7)], now, timeout)
        return send(commands, now, timeout)

    monkeypatch.setattr(shop.backend, "send", interfere_and_send)
    shop.restore(file, "--missing")
    assert stocks() == [7, 50]


def test_missing_leaves_a_ref_that_exists_although_its_column_is_ahead(shop, row, night):
    row.score.increment()
    shop.restore(night, "--missing")
    assert stocks() == [SOLD_OUT + 1]


def test_counter_that_has_started_again_does_not_replace_the_value_of_its_insert(shop):
    restarted, refilled = (Article.objects.create(score=1000) for _ in range(2))
    file = shop.back_up()
    shop.lose_store()
    restarted.score.increment()
    refilled.score.set(2000)
    shop.restore(file)
    assert stocks() == [1000, 2000]


def test_flag_that_was_switched_off_and_new_row_keep_their_changes_since_the_loss(shop, row):
    row.hot.set(True)
    shop.flush()
    file = shop.back_up()
    shop.lose_store()
    row.hot.set(False)
    Article.objects.create(score=1000).score.decrement(10)
    shop.restore(file)
    assert (row.hot.get(), stocks()) == (False, [1000, 990])


def test_sale_that_a_damaged_store_has_kept_stays_sold_before_any_flush(shop):
    row = Article.objects.create(score=1000)
    file = shop.back_up()
    row.score.decrement(100)
    damage.note(shop.backend, damage.Cause.SET_BACK)
    shop.restore(file)
    assert stocks() == [900]


def test_invalid_values_give_way_to_the_column(shop, row):
    invalid = Write(row.score.name, b"\xa1x")
    shop.backend.execute([invalid])
    file = shop.back_up()
    shop.lose_store()
    shop.backend.execute([invalid])
    shop.restore(file)
    assert stocks() == [1000]


def test_changes_after_a_restore_are_monitored_again(shop, night):
    shop.restore(night)
    assert not shop.backend.guard.is_restoring


def test_the_right_file_corrects_the_wrong_one(shop, row):
    wrong = shop.back_up()
    row.score.decrement(600)
    right = shop.back_up()
    shop.lose_store()
    for file, stock in (wrong, 1000), (right, 400), (wrong, 400):
        shop.restore(file)
        assert stocks() == [stock]


@pytest.mark.parametrize("way", ["command", "admin", "a day later"])
def test_accept_makes_the_next_restore_a_rollback(shop, night, way):
    shop.restore(night)
    assert 0 < shop.backend.execute([Read(recovery.RECORD)])[0].left <= recovery.LIFE
    if way == "command":
        assert shop.run("accept").out.endswith("rolls back to the file.\n")
    elif way == "admin":
        comparison.accept(shop.backend)
    else:
        shop.backend.execute([Delete(recovery.RECORD)])
    assert "column" not in shop.restore(night).out
    assert stocks() == [1000]


def test_a_backup_that_was_made_after_the_recovery_rolls_back(shop, row, night):
    shop.restore(night)
    file = shop.back_up()
    row.score.set(5)
    shop.flush()
    assert "column" not in shop.restore(file).out
    assert stocks() == [400]


def test_a_second_loss_is_not_hidden_by_the_first_recovery(shop, row, night):
    shop.restore(night)
    row.score.decrement(10)
    shop.flush()
    shop.backend.execute([Write(row.score.name, 2)])  # evicted, and then incremented
    damage.note(shop.backend, damage.Cause.EVICTED)
    shop.restore(night)
    assert stocks() == [390]


@pytest.mark.parametrize("lost", ["the ref", "a sale"])
def test_column_is_kept_if_a_restored_ref_loses_data_unnoticed(request, shop, row, night, lost):
    shop.restore(night)
    if lost == "the ref":
        Article.objects.update(score_version=1)  # as before the restore's last step
        forget(request, shop.backend, row.score.name)
    else:
        Article.objects.update(score_mirror=390, score_version=max(shop.backend.server_times()) + 1)
    before = columns()
    assert ("in 1 of its rows" in shop.flush().err, columns()) == (True, before)


def test_replace_deletes_no_ref_that_has_a_column(shop, row):
    file = shop.back_up()
    shop.lose_store()
    shop.add(30)
    DRef("stray").set(1)
    assert "1 deleted" in shop.restore(file).out
    assert stocks() == [1000, 30]


def test_columns_of_another_database_are_not_used(shop, row, night, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(aliases, "address", lambda alias: f"live-{alias}")
        shop.run("adopt", "--only")
    outcome = dref("restore", night, "--replace")
    assert outcome.code == 2
    assert "The values belong to the database live-" in outcome.err
    assert stocks() == [SOLD_OUT]
