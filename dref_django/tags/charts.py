"""The tag `dref_chart`."""

from __future__ import annotations

from typing import Any

from django.utils.safestring import SafeString

from dref_django.refs.ref import DRef

from .elements import shown


def dref_chart(
    ref: DRef[Any] | str, field: str = "", window: str = "60s", label: str = "", **options: Any
) -> SafeString:
    """A line chart of the ref's values in the last `window` ("90s", "5m", "1h"). It starts when the page opens.

    `label` names the chart; the default is the ref's name. Without JavaScript the tag shows the current value, using
    `format`, `on`, `off` and `empty` as `dref` does.
    """
    own = {"window": window, **({"label": label} if label else {})}
    return shown("dref-chart", ref, field, own, options)
