"""What the first `docker compose up --build` must get right."""

import sqlite3
from contextlib import closing

import pytest
from django.contrib.auth.hashers import PBKDF2PasswordHasher

from tests.example_project.containers.recipe import compose
from tests.example_project.containers.replicas import ReplicaStage


@pytest.mark.trial
def test_users_of_the_readme_are_created_once(tmp_path):
    with (
        ReplicaStage(tmp_path) as stage,
        closing(sqlite3.connect(tmp_path / "demo.sqlite3", isolation_level=None)) as db,
    ):
        stage.migrate()
        db.execute("UPDATE auth_user SET password = 'changed' WHERE username = 'admin'")
        stage.migrate()
        passwords = dict(db.execute("SELECT username, password FROM auth_user WHERE is_staff"))
    assert passwords["admin"] == "changed"
    assert PBKDF2PasswordHasher().verify("demo", passwords["owner"])


def test_no_two_services_build_one_tag():
    tags = [each["image"] for each in compose()["services"].values() if "build" in each and "image" in each]
    assert len(tags) == len(set(tags))
