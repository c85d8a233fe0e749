"""`tests/` has the package's folders, so that the tests of a file are easy to find."""

from tests.support.processes import ROOT

PACKAGE = ROOT / "dref_django"
TESTS = ROOT / "tests"

OF_THE_WHOLE = {
    "browser",
    "deployments",
    "ecosystem",
    "example_project",
    "faults",
    "other_languages",
    "project",
    "recipes",
    "releases",
    "typing",
}
TESTED_ELSEWHERE = {
    "live/rendering": "tags",
    "management/commands": "management",
    "migrations": "releases",
    "templatetags": "tags",
}
"""The package's folders that only serve another one, or that need a real server's history."""


def folders_with(root, pattern):
    found = {path.parent.relative_to(root) for path in root.rglob(pattern) if "node_modules" not in path.parts}
    return {folder.as_posix() for folder in found if folder.parts}


def test_each_folder_of_tests_is_named_after_a_folder_or_module_of_the_package():
    own = {each for each in folders_with(TESTS, "test_*.py") if each.partition("/")[0] not in OF_THE_WHOLE}
    assert {each for each in own if not (PACKAGE / each).is_dir() and not (PACKAGE / f"{each}.py").exists()} == set()


def test_each_folder_of_the_package_has_tests():
    tested = folders_with(TESTS, "test_*.py")
    # The adapters in `contrib/` need their packages, which `tests/ecosystem/` has.
    untested = {each for each in folders_with(PACKAGE, "__init__.py") - tested if not each.startswith("contrib/")}
    assert untested == TESTED_ELSEWHERE.keys()
    assert {*TESTED_ELSEWHERE.values()} <= tested
