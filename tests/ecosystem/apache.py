"""A temporary Apache with mod_wsgi. `python -m tests.ecosystem.apache` installs what it needs.

mod_wsgi embeds the system's Python, which may not be the one that runs the tests. So the site gets packages of its own.
"""

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from example_project.servers.postgres import UnprivilegedServer
from example_project.servers.programs import APACHE_MODULES, PROGRAMS, provide

ROOT = Path(__file__).resolve().parents[2]
CONSTRAINTS = ROOT / ".ci/constraints.txt"
EMBEDDED_PYTHON = "/usr/bin/python3"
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
            mod_wsgi=PROGRAMS["mod_wsgi"].require(),
            site=self.site,
        )
        configuration = self.dir / "apache.conf"
        configuration.write_text(text)
        self._give_to_user(self.dir, *(path for path in self.dir.rglob("*") if not path.is_symlink()))
        return [str(PROGRAMS["apache"].require()), "-d", str(self.dir), "-f", str(configuration), "-DFOREGROUND"]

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
    subprocess.run([EMBEDDED_PYTHON, "-m", "venv", "--without-pip", folder], env=Apache.environment, check=True)
    (installed,) = folder.glob("lib/python*/site-packages")
    unused = shutil.ignore_patterns("LC_MESSAGES", "static")
    shutil.copytree(PACKAGES, installed, ignore=unused, dirs_exist_ok=True)
    shutil.copytree(ROOT / "dref_django", installed / "dref_django", ignore=unused)


def main() -> None:
    provide("apache")
    provide("mod_wsgi")
    stamp = PACKAGES / ".installed"
    wanted = subprocess.check_output([EMBEDDED_PYTHON, "--version"], text=True) + CONSTRAINTS.read_text()
    if stamp.exists() and stamp.read_text() == wanted:
        return
    shutil.rmtree(PACKAGES, ignore_errors=True)
    pip = [sys.executable, "-m", "pip", "--python", EMBEDDED_PYTHON, "install", "--quiet", "--target", PACKAGES]
    packages = ["Django", "msgpack", "prometheus-client"]
    subprocess.run([*pip, "--root-user-action=ignore", *packages, "--constraint", CONSTRAINTS], check=True)
    stamp.write_text(wanted)


if __name__ == "__main__":
    main()
