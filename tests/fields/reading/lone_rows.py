"""Shows, changes and releases the value of a row that was loaded alone."""

from django.template import Context, Template

from dref_django.core.commands import Add, Write
from dref_django.streams import shown_rows
from dref_django.streams.hub import get_hub
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until


def show(row, text="{{ row.views }}"):
    return Template("{% load dref %}" + text).render(Context({"row": row}))


def is_watched(backend, ref):
    entry = get_hub(backend).entries.get(ref.name)
    return entry is not None and entry.near is not None


def change_elsewhere(backend, ref, times=shown_rows.MAX_CHANGES, data=None):
    """Returns when this process has been notified of the changes, or has stopped watching."""
    for _ in range(times):
        (reply,) = backend.execute([Add(ref.name, 1) if data is None else Write(ref.name, data)])
    hub = get_hub(backend)
    wait_until(lambda: (entry := hub.entries.get(ref.name)) is None or entry.version >= reply.version, "it", PATIENCE)
    hub.subscribed("unwatched").result(PATIENCE)  # the background loop has finished its step


def release(backend, row, field="views", data=None):
    show(row, f"{{{{ row.{field} }}}}")
    change_elsewhere(backend, getattr(row, field), data=data)
    wait_until(lambda: not is_watched(backend, getattr(row, field)), "the release", PATIENCE)
