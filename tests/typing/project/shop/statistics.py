"""Series, as the documentation shows them."""

from datetime import datetime, timedelta
from decimal import Decimal
from typing import assert_type

from dref_django import Series

revenue = Series("revenue", keep={"1m": "1d", timedelta(hours=1): timedelta(days=90)}, label="Revenue")


async def today() -> Decimal:
    revenue.add(Decimal("19.90"))
    revenue.on_commit().add(2.5)
    for time, _ in await revenue.apoints("24h", of="mean", step=timedelta(hours=1)):
        assert_type(time, datetime)
    revenue.add("19.90")  # error: mypy pyright
    revenue.points("24h", of="median")  # error: mypy pyright
    return Decimal(await revenue.atotal("1d", step="1d"))
