"""Settings of `make mysql`: the database `default` is on MySQL or MariaDB, as `DREF_TEST_MYSQL` says."""

from tests.settings import *  # noqa: F403
from tests.settings import DATABASES as USUAL_DATABASES
from tests.support.dead_server import DEAD_PORT

DATABASES = {
    **USUAL_DATABASES,
    # The fixture `mysql_server` starts the server, and sets the port.
    "default": {
        "ENGINE": "django.db.backends.mysql",
        "NAME": "dref",
        "USER": "root",
        "HOST": "127.0.0.1",
        "PORT": DEAD_PORT,
    },
}
