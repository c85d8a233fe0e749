"""The tag `dref_chart`."""

import re
from typing import Any, Final

from django import template
from django.utils.safestring import SafeString

from dref_django.core.parsing import as_seconds
lazy from dref_django.backends import settings as conf
lazy from dref_django.refs.ref import DRef
lazy from dref_django.series.series import Series

lazy from .elements import shown
lazy from .mistakes import warn_once
lazy from .series_charts import series_chart, series_or_same

_WINDOW: Final = re.compile(r"\s*(?=[\d.]*[1-9])\d+(\.\d+)?\s*(ms|[smhdwy]|)\s*")
"""The durations that `seconds` in dref-chart.js can parse."""
_OF_SERIES: Final = ("kind", "of", "step")


def dref_chart(ref: "DRef[Any] | Series | str", *more: Any, **options: Any) -> SafeString:
    """Draws a chart of one or more `Series`, or of a ref, and keeps it up to date: `{% dref_chart revenue %}`.

    For a series, it shows the last `window` (default "24h"), with `kind="lines"` or `kind="bars"`. `of` is the
    statistic: "sum" (the default), "count", "mean", "min" or "max". `step` is the interval of each point, such as "1h".
    By default, it is chosen to give at most 300 points or 60 bars.

    For a ref, the chart starts empty when the page is opened, and shows the last `window` (default "60s"). `field` is a
    dotted path to a number within the value.

    `label` is the chart's title. Without JavaScript, the tag shows the total of each series, or the ref's value.
    """
    using = options.get("using", conf.DEFAULT_ALIAS)
    first = series_or_same(ref, using)
    if not isinstance(first, Series):
        if any(isinstance(each, Series) for each in more):
            raise template.TemplateSyntaxError(
                f"dref_chart draws one ref or several series, but {ref!r} is not a series."
            )
        return _ref_chart(first, *more, **options)
    series = [first, *(series_or_same(each, using) for each in more)]
    options.pop("using", None)
    if others := [each for each in series if not isinstance(each, Series)]:
        raise template.TemplateSyntaxError(
            f"dref_chart draws one ref or several series: {others[0]!r} is not a series."
        )
    return series_chart(series, options.pop("window", "24h"), options.pop("label", ""), options)


def _ref_chart(
    ref: DRef[Any] | str, field: str = "", window: str = "60s", label: str = "", **options: Any
) -> SafeString:
    if not _WINDOW.fullmatch(str(window)) and isinstance(seconds := as_seconds(window), float):
        window = f"{seconds:.15g}s"
    if not _WINDOW.fullmatch(str(window)):
        warn_once(f'the chart of {ref!r} ignores the invalid window={window!r}. Use a duration such as "5m"')
    if unused := [option for option in _OF_SERIES if option in options]:
        warn_once(f"the chart of {ref!r} ignores {unused[0]}=, since that is not a declared series")
    own = {"window": window, **({"label": label} if label else {})}
    return shown("dref-chart", ref, field, own, options)
