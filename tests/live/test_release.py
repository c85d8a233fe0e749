"""The name of a release changes with the project's source, and with nothing else."""

import os
import shutil
import time

import pytest
from django.apps import apps

from dref_django.live import release


@pytest.fixture
def name_of(settings, monkeypatch):
    """Returns the release of a process that has just started, in a project that is only this template directory."""

    def compute(root, started=None):
        monkeypatch.setattr(apps.get_app_config("dref_django"), "started", started or time.time() + 1)
        settings.TEMPLATES = [{**settings.TEMPLATES[0], "DIRS": [root]}]
        return release.current.__wrapped__()

    return compute


@pytest.fixture
def project(tmp_path):
    root = tmp_path / "project"
    root.mkdir()
    (root / "views.py").write_text("counter = 'a'")
    (root / "page.html").write_text("<p>")
    return root


@pytest.mark.parametrize(("file", "text"), [("views.py", "counter = 'b'"), ("page.html", "<b>")])
def test_changed_source_is_another_release(name_of, project, file, text):
    before = name_of(project)
    (project / file).write_text(text)
    assert name_of(project) != before


def test_another_host_with_its_own_uploads_and_libraries_has_the_same_release(name_of, project, tmp_path, settings):
    copy = shutil.copytree(project, tmp_path / "copy", copy_function=shutil.copyfile)
    settings.MEDIA_ROOT = copy / "uploads"
    for file in ["uploads/cv.html", "env/pyvenv.cfg", "env/six.py", ".git/hook.py", "db.sqlite3"]:
        (copy / file).parent.mkdir(exist_ok=True)
        (copy / file).touch()
    assert name_of(copy) == name_of(project)


def test_process_that_started_before_its_files_were_replaced_is_not_the_new_release(name_of, project):
    now = time.time()
    os.utime(project / "views.py", (now, now))
    assert name_of(project, started=now - 0.001) != name_of(project)
