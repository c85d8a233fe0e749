import pytest

from tests.recipes.project import empty_database


@pytest.fixture(scope="module")
def database(request):
    with empty_database(request) as database:
        yield database
