"""A temporary Apache with mod_wsgi. `python -m tests.ecosystem.apache` installs what it needs.

mod_wsgi is built from its source, for the Python that runs the tests.
"""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from example_project.servers.postgres import UnprivilegedServer
from example_project.servers.programs import PROGRAMS, Program, install, provide
from tests.ecosystem import static_python
from tests.support.mysql_driver import COMPILER, HEADERS

ROOT = Path(__file__).resolve().parents[2]
CONSTRAINTS = ROOT / ".ci/constraints.txt"
APACHE_MODULES = Path("/usr/lib/apache2/modules")
"""Where Debian and Ubuntu install Apache's modules."""
PACKAGES = Path(sys.prefix) / "mod_wsgi"
MAIN_CONFIGURATION = """
ServerName 127.0.0.1
Listen 127.0.0.1:{port}
PidFile {folder}/apache.pid
DefaultRuntimeDir {folder}
ErrorLog {folder}/errors
LoadModule mpm_event_module {modules}/mod_mpm_event.so
LoadModule authz_core_module {modules}/mod_authz_core.so
LoadModule wsgi_module {mod_wsgi}
WSGISocketPrefix {folder}/wsgi

# As in Debian's apache2.conf.
<Directory />
    Require all denied
</Directory>

<VirtualHost *:{port}>
{site}
</VirtualHost>
"""


class BuildTools(Program):
    """Apache's headers and `apxs`, which has no option for its version."""

    def find(self) -> Path | None:
        found = shutil.which(self.files[0])
        return Path(found) if found else None


APXS = BuildTools("Apache's headers", ("apxs",), (2, 4), "", "apache2-dev", formula="", is_at_conda_forge=False)


class Apache(UnprivilegedServer):
    """Apache with one virtual host. Before the start, set `site` to its directives. It may use files below `dir`."""

    name = "apache"
    graceful = signal.SIGTERM
    environment = {"PATH": "/usr/bin:/bin", "LANG": "C"}  # the tests' variables could lead to another Python
    site = ""

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}/"

    def _command(self) -> list[str]:
        text = MAIN_CONFIGURATION.format(
            port=self.port,
            folder=self.dir,
            modules=APACHE_MODULES,
            mod_wsgi=next(self.dir.glob("venv/lib/*/site-packages/mod_wsgi/server/mod_wsgi*.so")),
            site=self.site,
        )
        configuration = self.dir / "apache.conf"
        configuration.write_text(text)
        program = PROGRAMS["apache"].require()
        start = static_python.command(program, self.dir) if static_python.IS_STATIC else [str(program)]
        self._give_to_user(self.dir, *(path for path in self.dir.rglob("*") if not path.is_symlink()))
        return [*start, "-d", str(self.dir), "-f", str(configuration), "-DFOREGROUND"]

    def _answers(self) -> bool:
        return (self.dir / "apache.pid").exists()  # written when the port is open; a request would load the site

    def restart_gracefully(self) -> None:
        """Sends the signal of `apachectl graceful`, and does not wait."""
        os.kill(self.pid, signal.SIGUSR1)

    @property
    def errors(self) -> str:
        """The error log, which includes the site's standard error."""
        return (self.dir / "errors").read_text(errors="replace")


def make_environment(folder: Path) -> None:
    """Creates a virtual environment for mod_wsgi, with Django and this checkout.

    The packages are copied, because Apache's user may not be allowed to enter the checkout.
    """
    assert PACKAGES.exists(), "`make ecosystem` installs the packages for mod_wsgi"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", folder], env=Apache.environment, check=True)
    (installed,) = folder.glob("lib/python*/site-packages")
    unused = shutil.ignore_patterns("LC_MESSAGES", "static")
    shutil.copytree(PACKAGES, installed, ignore=unused, dirs_exist_ok=True)
    shutil.copytree(ROOT / "dref_django", installed / "dref_django", ignore=unused)


def main() -> None:
    provide("apache")
    for needed in (COMPILER, HEADERS, APXS):
        install(needed)
    stamp = PACKAGES / ".installed"
    wanted = CONSTRAINTS.read_text()
    if stamp.exists() and stamp.read_text() == wanted:
        return
    shutil.rmtree(PACKAGES, ignore_errors=True)
    # Without the cache, because a wheel of mod_wsgi belongs to the Python that built it.
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-cache-dir", "--root-user-action=ignore"]
    pip.append("--no-warn-conflicts")
    packages = ["Django", "msgpack", "prometheus-client", "mod_wsgi>=6.1,<7", "--constraint", CONSTRAINTS]
    with tempfile.TemporaryDirectory() as folder:
        flags = static_python.build_flags(Path(folder)) if static_python.IS_STATIC else {}
        subprocess.run([*pip, "--target", PACKAGES, *packages], env={**os.environ, **flags}, check=True)
    stamp.write_text(wanted)


if __name__ == "__main__":
    main()
