"""The demo's shop takes one piece per order, however its orders overlap."""

import os

import pytest

from tests.releases.stores import new_database
from tests.support.children import Conversation
from tests.support.forked import Python

pytestmark = pytest.mark.trial


def test_last_piece_and_repeated_key_are_sold_once(postgres_server, tmp_path):
    with new_database(postgres_server.url) as database:
        url = "postgres://{USER}:{PASSWORD}@{HOST}:{PORT}/{NAME}".format(**database)
        environment = {
            **os.environ,
            "DJANGO_SETTINGS_MODULE": "example_project.settings",
            "DREF_DEMO_BACKEND": "postgres",
            "DREF_DEMO_URL": url,
            "DREF_DEMO_DIR": str(tmp_path),
        }
        program = "from tests.example_project.last_piece import main; main()"
        with Conversation(Python(program, env=environment)) as demo:
            results, errors = demo.hears("raced")
            repeated, more_errors = demo.hears("repeated")
    assert ([tuple(result) for result in repeated], more_errors) == ([(1, 1)], [])
    assert errors == []
    assert [tuple(result) for result in results] == [(0, 1)]
