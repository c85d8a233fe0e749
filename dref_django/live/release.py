"""Names the release of the project that this process runs, so that open pages notice a deploy.

The name is a digest of the project's source. So it is the same on all hosts, and after a restart without a deploy.
"""

import hashlib
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from itertools import islice
from pathlib import Path
from typing import Any, Final

from django.apps import apps
from django.conf import settings
from django.utils.crypto import salted_hmac

SUFFIXES: Final = (".py", ".html")
MOST_FILES: Final = 50_000
"""The most files to list in one directory tree. A template directory may be the project's root, with uploads."""

_LIBRARIES: Final = frozenset({"site-packages", "dist-packages"})
_NOT_SOURCE: Final = frozenset({"__pycache__", "locale", "media", "node_modules", "static"})


@cache
def current() -> str:
    """Returns the name of this process's release. The first call reads the project's Python files and templates."""
    started: float = apps.get_app_config("dref_django").started  # type: ignore[attr-defined]
    digests = []
    for root in _roots():
        for path in islice(_files_in(root), MOST_FILES):
            if path.suffix in SUFFIXES:
                with suppress(OSError):
                    # After `git pull`, this process may still run the old code, unlike the one that will replace it.
                    is_newer = started < path.stat().st_mtime <= time.time()
                    digests.append(f"{hashlib.sha256(path.read_bytes()).hexdigest()} {is_newer}")
    return salted_hmac("dref_django.live.release", " ".join(sorted(digests)), algorithm="sha256").hexdigest()[:12]


def _roots() -> set[Path]:
    """Returns the outermost directories with the project's apps, URLs and templates."""
    package = sys.modules.get(str(getattr(settings, "ROOT_URLCONF", "")).partition(".")[0])
    project = [*getattr(package, "__path__", ())]
    paths = {Path(path) for path in (*project, *(app.path for app in apps.get_app_configs()))}
    # A websocket's process may have other libraries among its apps. They count only if the project is one of them.
    if all(_LIBRARIES.isdisjoint(Path(path).parts) for path in project):
        paths = {path for path in paths if _LIBRARIES.isdisjoint(path.parts)}
    engines: list[dict[str, Any]] = settings.TEMPLATES
    paths |= {Path(path) for engine in engines for path in engine.get("DIRS", ())}
    paths = {path.resolve() for path in paths}
    return {path for path in paths if paths.isdisjoint(path.parents)}


def _files_in(root: Path) -> Iterator[Path]:
    """Yields the files below `root` in a fixed order, apart from uploads, static files and virtual environments."""
    generated = {Path(path).resolve() for path in (settings.MEDIA_ROOT, settings.STATIC_ROOT) if path}

    def may_have_source(path: Path) -> bool:
        if path.name.startswith(".") or path.name in _NOT_SOURCE or path in generated:
            return False
        return not (path / "pyvenv.cfg").exists()

    for directory, children, files in root.walk():
        children[:] = sorted(name for name in children if may_have_source(directory / name))
        yield from (directory / name for name in sorted(files))
