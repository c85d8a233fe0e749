"""The site as a process: started by each server's own command."""

import http.client
import json
import os
import shlex
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from example_project.servers.processes import running, wait_until
from tests.support.patience import PATIENCE
from tests.support.servers import Server

ROOT: Final = Path(__file__).parents[2]
BIN: Final = Path(sys.executable).parent
GUNICORN: Final = "gunicorn tests.deployments.wsgi -b 127.0.0.1:{port} --workers 2 --no-control-socket"
UWSGI: Final = (
    "uwsgi --module tests.deployments.wsgi --http-socket 127.0.0.1:{port} --master --processes 2"
    " --hook-master-start 'unix_signal:15 gracefully_kill_them_all' --stats stats.sock --stats-no-cores"
)
RQ: Final = "rq worker {queue} --url {broker} --worker-class tests.deployments.rq_worker."

COMMANDS: Final = {
    "gunicorn sync": f"{GUNICORN}",
    "gunicorn preload": f"{GUNICORN} --preload",
    "gunicorn gthread": f"{GUNICORN} --worker-class gthread --threads 4",
    "gunicorn gevent": f"{GUNICORN} --worker-class gevent",
    "gunicorn uvicorn": f"{GUNICORN.replace('.wsgi', '.asgi')} --worker-class uvicorn.workers.UvicornWorker",
    "uwsgi": UWSGI,
    "uwsgi lazy-apps": f"{UWSGI} --lazy-apps --enable-threads",
    "uvicorn": "uvicorn tests.deployments.asgi:application --port {port} --workers 2 --lifespan off",
    "hypercorn": "hypercorn tests.deployments.asgi:application -b 127.0.0.1:{port} --workers 2",
    "daphne": "daphne -b 127.0.0.1 -p {port} tests.deployments.asgi:application",
    "runserver": "django-admin runserver 127.0.0.1:{port} --noreload",
    "runserver reloading": "django-admin runserver 127.0.0.1:{port} --pythonpath . --settings edited_settings",
}
UWSGI_GEVENT: Final = UWSGI.replace("--processes 2", "--lazy-apps --gevent 100")
GEVENT_COMMANDS: Final = {
    "gunicorn gevent preload": f"{GUNICORN} --worker-class gevent --preload".replace(".wsgi", ".late_wsgi"),
    "uwsgi gevent": f"{UWSGI_GEVENT} --gevent-early-monkey-patch",
    "uwsgi gevent late": f"{UWSGI_GEVENT} --gevent-monkey-patch".replace(".wsgi", ".late_wsgi"),
}
QUEUES: Final = {
    "dramatiq": "dramatiq tests.deployments.actors --processes 1 --threads 2",
    "rq": f"{RQ}Worker",
    "rq preloading": f"{RQ}PreloadingWorker",
    "rq simple": f"{RQ}SimpleWorker",
}


class SiteProcess(Server):
    """A server's command in the environment of the site, on a backend given as in `settings.DREF_BACKEND`."""

    name = "site"
    graceful = signal.SIGTERM

    def __init__(self, command: str, backend: Mapping[str, Any], environment: Mapping[str, str]) -> None:
        super().__init__()
        self.command = command
        self.environment = {
            **os.environ,
            **environment,
            "PYTHONPATH": str(ROOT),
            "DJANGO_SETTINGS_MODULE": "tests.deployments.settings",
            "DREF_SITE_BACKEND": json.dumps(backend),
            "DREF_SITE_DIR": str(self.dir),
        }

    def _command(self) -> list[str]:
        program, *arguments = shlex.split(self.command.format(port=self.port))
        return [str(BIN / program), *arguments]

    def tell(self, stop: str) -> None:
        """Ctrl-C reaches each of its processes, SIGTERM only the first."""
        if stop == "SIGTERM":
            os.kill(self.pid, signal.SIGTERM)
        elif "gthread" in self.command:  # its handler can deadlock when the master's signal follows the terminal's
            os.kill(self.pid, signal.SIGINT)
        else:
            os.killpg(self.pid, signal.SIGINT)

    def end_by(self, stop: str) -> None:
        """Returns when all of its processes have ended."""
        pids = self.pids
        self.tell(stop)
        wait_until(lambda: not any(map(running, pids)), f"the server to end after {stop}", PATIENCE)

    @property
    def exit_code(self) -> int:
        return self._process.wait(PATIENCE)


class WebServer(SiteProcess):
    """The site under one of `COMMANDS` or `GEVENT_COMMANDS`."""

    def __init__(
        self, command: str, backend: Mapping[str, Any], environment: Mapping[str, str], workers: int = 2
    ) -> None:
        # The node has threads while uWSGI forks, so docs/operations/deployment.md asks for its hooks.
        hooks = " --py-call-uwsgi-fork-hooks" if command == "uwsgi" and backend["BACKEND"] == "raft" else ""
        line = (COMMANDS | GEVENT_COMMANDS)[command]
        super().__init__(line.replace("--workers 2", f"--workers {workers}") + hooks, backend, environment)
        self.workers = 1 if command.startswith(("daphne", "runserver")) else workers
        self._settings = self.dir / "edited_settings.py"
        self._settings.write_text("from tests.deployments.settings import *\n")

    def tell(self, stop: str) -> None:
        # After Ctrl-C, uWSGI runs no exit hooks in a busy worker. A worker stays busy for a moment after it replies.
        if stop == "Ctrl-C" and self.command.startswith("uwsgi"):
            wait_until(self._is_uwsgi_idle, "the workers to finish their requests", PATIENCE)
        super().tell(stop)

    def _is_uwsgi_idle(self) -> bool:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(PATIENCE)
            connection.connect(str(self.dir / "stats.sock"))
            with connection.makefile("rb") as stream:
                stats = json.load(stream)
        return all(worker["status"] == "idle" for worker in stats["workers"])

    def end_by(self, stop: str) -> None:
        """After "reload", only the process that serves ends."""
        if stop != "reload":
            super().end_by(stop)
            return
        pid = self.get("/peek/")["pid"]

        def edit() -> bool:
            self._settings.touch()  # again and again: the reloader may not have had its first look yet
            return not running(pid)

        wait_until(edit, "the reloader to replace the server", PATIENCE)

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def _answers(self) -> bool:
        try:
            return "pid" in self.get("/peek/")
        except OSError, AssertionError, http.client.HTTPException:
            return False

    def get(self, path: str) -> dict[str, Any]:
        """The site's answer, on a connection of its own so that any worker may take it."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            body = response.read().decode()
            assert response.status == 200, f"{path}: {response.status}\n{body[:500]}\n{self.log_tail(60)}"
            found: dict[str, Any] = json.loads(body)
            return found
        except TimeoutError as error:
            error.add_note(f"{path} got no answer. The server's log:\n{self.log_tail(60)}")
            raise
        finally:
            connection.close()


class CeleryWorker(SiteProcess):
    """A Celery worker with two forked processes, each of which ends after so many tasks."""

    def __init__(self, backend: Mapping[str, Any], environment: Mapping[str, str], tasks_per_child: int = 1) -> None:
        command = "celery -A tests.deployments.tasks worker --pool prefork --concurrency 2"
        command += f" --max-tasks-per-child {tasks_per_child}"
        super().__init__(f"{command} --loglevel INFO --without-gossip --without-mingle", backend, environment)

    @property
    def url(self) -> str:
        return f"filesystem://{self.dir}"

    def _answers(self) -> bool:
        return " ready." in self.log_tail(100)

    def send(self, *tasks: str) -> None:
        """Queues Python calls of tasks, such as `"increment.delay(10)"`, from a process of the site."""
        program = "; ".join(["from tests.deployments.tasks import *", *tasks, "deliver()"])
        subprocess.run([sys.executable, "-c", program], env=self.environment, check=True)


class QueueWorker(SiteProcess):
    """A worker under one of `QUEUES`, with a queue of its own on the Redis at `broker`."""

    def __init__(self, command: str, backend: Mapping[str, Any], environment: Mapping[str, str], broker: str) -> None:
        self._broker, self._queue = broker, backend["KEY_PREFIX"] + "-queue"
        environment = {**environment, "DREF_SITE_BROKER": broker, "DREF_SITE_QUEUE": self._queue}
        super().__init__(QUEUES[command].format(queue=self._queue, broker=broker), backend, environment)

    @property
    def url(self) -> str:
        return self._broker

    def _answers(self) -> bool:
        return any(line in self.log_tail(100) for line in ("Listening on", "is booting up"))

    def send(self, job: str) -> None:
        """Queues a function of `jobs.py`."""
        if self.command.startswith("rq"):
            command = [BIN / "rq", "enqueue", "-u", self._broker, "-q", self._queue, f"tests.deployments.jobs.{job}"]
        else:
            command = [BIN / "python", "-c", f"from tests.deployments import actors; actors.{job}.send()"]
        subprocess.run(command, env=self.environment, check=True)
