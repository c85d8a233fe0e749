"""A web server that reads a ref while it loads the application, and then forks its workers."""

import os
import secrets

from django.db import connection

from .site import GuardedSite

SESSION = {"mysql": "SELECT CONNECTION_ID()", "postgresql": "SELECT pg_backend_pid()"}


def count_sessions_of_two_workers(folder, database, backend, options):
    with GuardedSite(folder) as site:
        site.settings["DATABASES"] = {"default": database}
        site.use(backend, options, KEY_PREFIX=secrets.token_hex(8))
        site.running().end()
        parent = site.start()
        assert parent("views.get(), get_backend().guard.loss(PATIENCE)") == [41, None]
        sessions = {parent(f"from {__name__} import session_of_worker", "session_of_worker()") for _ in range(2)}
        assert parent.log() == ""
    return len(sessions)


def session_of_worker():
    """Forks, and returns the id of the database session that the child gets."""
    reading, writing = os.pipe()
    pid = os.fork()
    if pid == 0:
        try:
            with connection.cursor() as cursor:
                cursor.execute(SESSION[connection.vendor])
                os.write(writing, b"%d" % cursor.fetchone())
        finally:
            os._exit(0)
    os.close(writing)
    os.waitpid(pid, 0)
    with os.fdopen(reading) as pipe:
        return int(pipe.read())
