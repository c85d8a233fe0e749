import pytest

from tests.fields.site import ModelSite
from tests.releases.stores import new_database


@pytest.fixture(params=["default"])
def site(request, tmp_path, redis_server):
    site = ModelSite(tmp_path, redis_server.url)
    if request.param == "default":
        yield site
        return
    with new_database(request.getfixturevalue("postgres_server").url) as database:
        site.settings["DATABASES"] = {"default": database}
        yield site
