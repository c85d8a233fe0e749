"""An operator moves a site by copying its Redis keys by hand."""

import pytest
import redis

from tests.backends.identity.site import GuardedSite, command
from tests.support.servers import RedisCluster, RedisServer


@pytest.fixture
def server():
    with RedisServer(appendonly=False) as server:
        yield server


@pytest.fixture
def site(tmp_path, server):
    with GuardedSite(tmp_path) as site:
        site.use("redis", {"URL": server.url})
        yield site


def copy_keys(source_url, target_url):
    """Copies the keys that the target lacks, as MIGRATE does without REPLACE."""
    with redis.from_url(source_url) as source, redis.from_url(target_url) as target:
        for key in source.scan_iter():
            if not target.exists(key):
                target.restore(key, 0, source.dump(key))


def second_database(server):
    return server.url.removesuffix("/0") + "/1"


@pytest.fixture
def shell(site, server, file):
    """A process on the new store. That was tried before the copy, so it has kept its own id and index of names."""
    old = site.running()
    old(f"manage('dref', 'backup', {str(file)!r})")
    old.end()
    site.use("redis", {"URL": second_database(server)})
    shell = site.start()
    assert shell("is_lost()")
    copy_keys(server.url, second_database(server))
    return shell


def check_backup_after_accept(shell, file):
    shell("manage('dref', 'accept')", "Counter('new').increment()")
    assert shell("views.get(), is_lost()") == [41, False]
    assert "2 saved" in shell(f"manage('dref', 'backup', {str(file)!r})")


def test_backup_is_whole_after_accept(shell, file):
    check_backup_after_accept(shell, file)


@pytest.mark.trial
def test_backup_is_whole_after_a_move_from_a_cluster(site, server, file):
    with RedisCluster(masters=1) as cluster:
        site.use("redis", {"URL": cluster.url, "CLUSTER": True})
        site.running().end()
        copy_keys(cluster.url, server.url)
    site.use("redis", {"URL": server.url})
    check_backup_after_accept(site.start(), file)


@pytest.mark.trial
def test_recovery_steps_find_the_values_before_accept(shell, file):
    assert "incomplete: 1 saved" in shell(f"failure('dref', 'backup', {str(file)!r})")
    assert "views" in shell("manage('dref', 'list')")


@pytest.mark.trial
def test_restore_does_not_treat_the_store_as_empty(shell, file):
    assert "has refs already" in shell(f"failure('dref', 'restore', {str(file)!r})")


@pytest.mark.parametrize("remedy", ["accept", pytest.param("restore", marks=pytest.mark.trial)])
def test_loss_can_be_ended_where_scan_is_disabled(remedy, tmp_path, file):
    with RedisServer(appendonly=False, extra=["--rename-command", "SCAN", ""]) as server, GuardedSite(tmp_path) as site:
        site.use("redis", {"URL": server.url})
        old = site.running()
        old(f"manage('dref', 'backup', {str(file)!r})")
        old.end()
        command(server, "FLUSHALL")
        shell = site.start()
        assert shell("is_lost()")
        arguments = {"accept": [], "restore": [str(file)]}[remedy]
        shell(f"manage('dref', {remedy!r}, *{arguments})")
        assert not shell("is_lost()")
        assert "backups and listings may omit them" in shell.log()


@pytest.mark.trial
def test_copy_of_a_stopped_site_reports_no_loss(site, server):
    site.running().end()
    copy_keys(server.url, second_database(server))
    site.use("redis", {"URL": second_database(server)})
    assert site.once("views.get(), reasons()") == [41, ""]


@pytest.mark.trial
def test_loss_that_a_running_worker_causes_in_a_complete_copy_can_be_accepted(site, server):
    worker = site.running()
    copy_keys(server.url, second_database(server))
    worker("views.set(41)")  # changes no value, but ensures that the worker still has a tally to raise
    worker.end()
    site.use("redis", {"URL": second_database(server)})
    shell = site.start()
    assert "has lost its latest changes" in shell("reasons()")
    assert shell("manage('dref', 'accept')", "views.get(), reasons()") == [41, ""]
