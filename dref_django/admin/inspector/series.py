"""The admin's pages of series: their list, and the chart of one."""

from collections.abc import Sequence
from decimal import Decimal
from typing import Any, Final

from django.http import Http404, HttpRequest, HttpResponse
from django.utils import timezone
from django.utils.formats import number_format
from django.utils.translation import gettext as _

from dref_django.admin import rights
from dref_django.admin.layout import Layout
from dref_django.admin.search import Search
from dref_django.admin.sparkline import Sparkline, line_of
from dref_django.core.names import GROUP_SEPARATOR
from dref_django.exceptions import InvalidName, InvalidValue
from dref_django.live.sources.charts import MOST_BUCKETS
from dref_django.series import catalog
from dref_django.series.buckets import STATISTICS, Statistic
from dref_django.series.internal import read_series
from dref_django.series.pages import PREFIX
from dref_django.series.reading import Query, Reading
from dref_django.series.series import declared_series
from dref_django.series.spans import DAY, span, spelt

PAGE: Final = 25
"""The number of series on one admin page. Showing the page reads the last day of each series."""
POINTS: Final = 100
WINDOWS: Final = (3600, DAY, 7 * DAY, 30 * DAY, 90 * DAY, 365 * DAY)


def listing(layout: Layout, request: HttpRequest) -> HttpResponse:
    rights.demand(rights.may_see_refs(request))
    search = Search(request)
    names = search.names(layout.using, PREFIX, declared_series(layout.using), PAGE)
    rows = [_row(layout, name) for name in names]
    return layout.render("series_list.html", {"title": _("Series"), "rows": rows, **search.context()})


def _row(layout: Layout, name: str) -> dict[str, Any]:
    size = catalog.sizes(name + GROUP_SEPARATOR, layout.using).get(name, 0)
    row: dict[str, Any] = {"name": name, "size": size, "url": layout.url("one_series", name=name)}
    try:
        listed = catalog.listed(name, layout.using)
        found = _read(listed, listed.usual_window)
    except (InvalidValue, ValueError) as error:
        return row | {"problem": str(error)}
    figures = {"window": spelt(listed.usual_window), **{of: _shown(found.total(of), of) for of in STATISTICS[:2]}}
    return row | figures | {"keep": listed.keep, "line": _line(found.values("sum"))}


def one(layout: Layout, request: HttpRequest) -> HttpResponse:
    rights.demand(rights.may_see_refs(request))
    name = request.GET.get("name", "")
    of: Statistic = next((each for each in STATISTICS if each == request.GET.get("of")), "sum")
    try:
        listed = catalog.listed(name, layout.using)
        window = span("window", request.GET.get("window") or listed.usual_window)
        found = _read(listed, window)
    except (InvalidName, ValueError) as error:
        raise Http404(str(error)) from error
    windows = {each for each in (*WINDOWS, listed.longest) if _can_draw(listed, each)} | {window}
    titles = {"sum": _("Sum"), "count": _("Count"), "mean": _("Mean"), "min": _("Minimum"), "max": _("Maximum")}

    def url(window: int, of: str) -> str:
        return layout.url("one_series", name=name, window=spelt(window), of=of)

    columns = [[_shown(value, each) for value in found.values(each)] for each in STATISTICS]
    context = {
        "title": listed.series.label,
        "listed": listed,
        "window": spelt(window),
        "step": spelt(found.plan.step),
        "of": of,
        "kind": "bars" if of in ("sum", "count") else "lines",
        "line": _line(found.values(of)),
        "windows": [(spelt(each), url(each, of), each == window) for each in sorted(windows)],
        "statistics": [(titles[each], url(window, each), each == of) for each in STATISTICS],
        "totals": [(titles[each], _shown(found.total(each), each)) for each in STATISTICS],
        "points": [*zip(found.times(), *columns, strict=True)][::-1],
    }
    return layout.render("series.html", context)


def _can_draw(listed: catalog.Listed, window: int) -> bool:
    return any(step < window <= min(keep, listed.longest, step * MOST_BUCKETS) for step, keep in listed.resolutions)


def _read(listed: catalog.Listed, window: int) -> Reading:
    query = Query(window, None, timezone.get_current_timezone(), POINTS, MOST_BUCKETS)
    return read_series(listed.series, query)


def _shown(value: Any, of: Statistic) -> str:
    """Formats a statistic. Floats and means are rounded to two decimal places or, below 1, three significant digits."""
    if value is None:
        return ""
    if isinstance(value, float) or of == "mean":
        value = f"{value:.3g}" if 0 < abs(value) < 1 else f"{value:.2f}"
    return number_format(Decimal(value), force_grouping=True)


def _line(values: Sequence[Any]) -> Sparkline | None:
    known = [value for value in values if value is not None]
    bounds = {"least": min(known, default=""), "most": max(known, default="")}
    return line_of(values, _("Between %(least)s and %(most)s") % bounds)
