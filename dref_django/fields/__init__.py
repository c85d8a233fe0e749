"""Model fields whose values are refs: shared by all processes, changed atomically, pushed live.

    class Article(models.Model):
        views = DRefCounterField()
        featured = DRefFlagField(default=False)

`article.views` is a ref of that row with the whole API; there is no column. In reading order:

- `names.py`: from model, primary key and field to the name of the ref, and back;
- `row_state.py`: what an instance remembers of its refs: values that are staged, values that were loaded;
- `row_refs.py`: the ref of one row, and `Article.views`, which makes it without the row;
- `definitions.py`: the fields themselves, as Django sees them;
- `saving.py`: saving and deleting rows;  `querysets.py`: `with_refs`;
- `uncommitted.py`: a ref whose staged value waits for the commit;
- `inserts.py`, `upserts.py`, `leftovers.py`: new rows, which begin at the default whatever their key;
- `aliases.py`: which aliases are one database;  `ownership.py`: which database the stored values belong to;
- `mirror_columns.py`, `mirror_flusher.py`: mirrored columns, and the thread that updates them;
- `mirror_comparison.py`, `mirror_notes.py`: which of them are written, and which are kept as the last copy;
- `forms.py`, `admin.py`, `checks.py`, `serializers/`, `rest_framework.py`: what Django and DRF ask of a field;
- `renames/`: values follow a renamed model, field or class;
- `operations.py`, `planned_columns.py`: from an existing column to refs, and back, without a loss;
- `orphans.py`: refs whose row is gone.
"""

from __future__ import annotations

from . import checks as checks  # registers them
from .definitions import DRefCounterField, DRefField, DRefFlagField
from .mirror_flusher import start_mirrors, stop_mirrors
from .querysets import DRefManager, DRefQuerySet, aprefetch_refs, prefetch_refs
from .row_state import UnsavedRow

__all__ = [
    "DRefCounterField",
    "DRefField",
    "DRefFlagField",
    "DRefManager",
    "DRefQuerySet",
    "UnsavedRow",
    "aprefetch_refs",
    "prefetch_refs",
    "start_mirrors",
    "stop_mirrors",
]
