"""The protocol's stories, played as they are written down."""

from pathlib import Path

import pytest

from tests.backends.raft.scripts.stage import perform

SCRIPTS = sorted((Path(__file__).parents[1] / "scripts").glob("*.txt"))


@pytest.mark.parametrize("path", SCRIPTS, ids=lambda path: path.stem)
def test_story_is_played_as_written(path: Path) -> None:
    script = path.read_text()
    assert perform(script) == script
