"""`start_schedules()`: in which processes it starts jobs, and which schedules it finds."""

import os
import subprocess
import sys
import threading

import pytest
from django.apps import apps

from dref_django import schedule, start_schedules
from dref_django.core.process.role import is_brief
from dref_django.schedules import records
from dref_django.schedules.background import stop_schedules
from tests.schedules.queues import has_adopted, until
from tests.support.children import ROOT
from tests.support.kinds import installed, make
from tests.support.patience import PATIENCE

FILES = {
    "conf.py": 'INSTALLED_APPS = ["dref_django", "shop"]\nROOT_URLCONF = "shop.urls"\nSECRET_KEY = "s"\n'
    'DREF_BACKEND = "memory"\nDATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}}',
    "shop/__init__.py": "",
    "shop/apps.py": """
from django.apps import AppConfig

class Shop(AppConfig):
    name = "shop"

    def ready(self):
        from dref_django import schedule
        schedule(every=60, name="prices")(print)
        start()

def start():
    import threading
    from dref_django import start_schedules
    start_schedules()
    print("runs:", any(thread.name == "dref-schedules-default" for thread in threading.enumerate()))
""",
    "shop/urls.py": "from shop.apps import start\nstart()\nurlpatterns = []",
    "shop/management/commands/work.py": """
from django.core.management import BaseCommand

class Command(BaseCommand):
    requires_system_checks = []

    def handle(self, **_): ...
""",
}


@pytest.mark.trial
@pytest.mark.parametrize(
    ("command", "runs"),
    [
        (["migrate"], ["False", "False"]),
        (["shell", "-c", "from shop.apps import start; start()"], ["False", "True", "True"]),
        (["work"], ["True"]),
        ([], ["False"]),
    ],
    ids=["migrate", "shell", "own command", "no command"],
)
def test_commands_that_load_the_project(tmp_path, command, runs):
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    env = {**os.environ, "DJANGO_SETTINGS_MODULE": "conf", "PYTHONPATH": str(ROOT)}
    done = subprocess.run(
        [sys.executable, "-m", "django", *command], cwd=tmp_path, env=env, capture_output=True, text=True, check=True
    )
    assert [line.removeprefix("runs: ") for line in done.stdout.splitlines() if line.startswith("runs: ")] == runs
    assert ("runs schedules, since" in done.stderr) is (command == ["work"])


def test_runserver_runs_them_in_the_process_that_serves(monkeypatch):
    monkeypatch.delenv("RUN_MAIN", raising=False)
    assert (is_brief(["runserver"]), is_brief(["runserver", "--noreload"])) == (True, False)
    monkeypatch.setenv("RUN_MAIN", "true")
    assert not is_brief(["runserver"])


def test_only_servers_and_unknown_commands_run_them():
    commands = ["migrate", "collectstatic", "--version", "runserver_plus", "rqworker"]
    assert [is_brief([each]) for each in commands] == [True, True, True, False, False]


@pytest.fixture
def stopped_afterwards(request):
    with installed(make("memory", request)), installed(make("memory", request), "other"):
        yield
        stop_schedules()


@pytest.mark.usefixtures("stopped_afterwards")
@pytest.mark.parametrize("using", ["default", "other"])
def test_schedule_that_is_declared_later_runs(using):
    schedule(every=60, name="first")(print)
    start_schedules()
    until(has_adopted)
    schedule(every=1, name="later", using=using)((ran := threading.Event()).set)
    assert ran.wait(PATIENCE)
    assert len(records.schedulers("default")) == 1


@pytest.mark.usefixtures("stopped_afterwards")
def test_schedule_that_the_urls_import_runs_without_a_request(settings, tmp_path, monkeypatch):
    (tmp_path / "urls_with_jobs.py").write_text(
        "import threading, dref_django\nran = threading.Event()\ndref_django.schedule(every=1, name='job')(ran.set)"
    )
    monkeypatch.syspath_prepend(tmp_path)
    settings.ROOT_URLCONF = "urls_with_jobs"
    with monkeypatch.context() as loading:  # URLs that are imported in ready() would lack those of later apps
        loading.setattr(apps, "ready", False)
        start_schedules()
    assert "urls_with_jobs" not in sys.modules
    stop_schedules()
    start_schedules()
    assert sys.modules.pop("urls_with_jobs").ran.wait(PATIENCE)
