"""Prints results as Markdown tables."""

import statistics
from collections.abc import Mapping, Sequence


def percentiles(title: str, samples: Mapping[str, Sequence[float]]) -> None:
    """Prints p50, p90 and p99 in milliseconds; samples are in seconds."""
    rows = []
    for name, values in samples.items():
        cuts = statistics.quantiles(values, n=100)
        rows.append((name, *(f"{cuts[index] * 1000:.2f}" for index in (49, 89, 98))))
    table((title, "p50 ms", "p90 ms", "p99 ms"), rows)


def table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    widths = [max(len(row[column]) for row in (head, *rows)) for column in range(len(head))]

    def line(cells: Sequence[str]) -> str:
        return "| " + " | ".join(cell.ljust(width) for cell, width in zip(cells, widths, strict=True)) + " |"

    print(line(head))
    print("|" + "|".join("-" * (width + 2) for width in widths) + "|")
    for row in rows:
        print(line(row))
    print(flush=True)
