"""The shop sells while the demo's launcher stops, kills and starts its nodes."""

import random
import re
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from decimal import Decimal
from http.client import HTTPException
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.error import HTTPError

import pytest

from tests.example_project.launcher import Launcher
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

pytestmark = pytest.mark.trial

PACE = 0.1  # seconds between two orders of one buyer


class Buyers:
    """One visitor per node, who keeps buying, and notes the answers."""

    def __init__(self):
        self.confirmed = []
        self.unanswered = []

    @contextmanager
    def buying(self, visitors):
        done = threading.Event()
        with ThreadPoolExecutor(len(visitors)) as pool:
            futures = [pool.submit(self._buy, each, random.Random(seed), done) for seed, each in enumerate(visitors)]
            try:
                yield
            finally:
                done.set()
        for future in futures:
            future.result()

    def _buy(self, visitor, chance, done):
        while not done.wait(PACE):
            try:
                if chance.random() < 0.04:
                    visitor.post("shop/deliver/")
                answer = visitor.post(f"shop/buy/{chance.randint(1, 6)}/")
                self.confirmed.append(int(re.search(r"Order (\d+)", answer)[1]))
            except HTTPError as refusal:
                refusal.close()
                if refusal.code not in (409, 503):  # a stopping server has cancelled the request
                    self.unanswered.append(refusal)
            except (OSError, HTTPException) as error:
                if not isinstance(getattr(error, "reason", None), ConnectionRefusedError):
                    self.unanswered.append(error)

    def wait_for_orders(self):
        enough = len(self.confirmed) + 5
        wait_until(lambda: len(self.confirmed) >= enough, "more orders", PATIENCE)


def euros(text):
    return Decimal(text.replace(",", ""))


def assert_page_agrees_with_the_orders(page, demo):
    orders = demo.sql("SELECT item, printf('%.2f', total), strftime('%Y-%m-%d %H', placed) FROM example_project_order")
    assert int(re.search(r'id="orders">(\d+)', page)[1]) == len(orders)
    assert euros(re.search(r'id="takings">€([\d,.]+)', page)[1]) == sum(euros(total) for _, total, _ in orders)

    per_hour = Counter()
    for _, total, hour in orders:
        per_hour[hour] += euros(total)
    bars = {hour: euros(text) for hour, text in re.findall(r"<title>(\d\d):00 UTC: €([\d,.]+)", page)}
    newest = {hour[-2:]: per_hour[hour] for hour in sorted(per_hour)}
    assert len(bars) == 24
    for hour, bar in list(bars.items())[:-1]:
        assert bar == newest.get(hour, 0)
    hour, bar = bars.popitem()
    assert bar == (newest[hour] if max(per_hour).endswith(hour) else 0)  # a new hour may have just begun

    sold = Counter(item for item, _, _ in orders)
    delivered = dict(demo.sql("SELECT item, sum(pieces) FROM example_project_delivery GROUP BY item"))
    left = [
        delivered[item] - sold[item] for (item,) in demo.sql("SELECT item FROM example_project_product ORDER BY id")
    ]
    assert [int(stock) for stock in re.findall(r'<dref-value[^>]*\.stock"[^>]*>(-?\d+)<', page)] == left
    assert min(left) >= 0


def test_totals_agree_with_the_orders_after_nodes_were_stopped_and_killed():
    buyers = Buyers()
    # Not `tmp_path`, which can be too long for the nodes' Unix sockets.
    with TemporaryDirectory() as folder, Launcher(Path(folder)) as demo:
        one, two, three = demo.ports
        staff = {port: demo.visitor(port) for port in demo.ports}
        with buyers.buying([demo.visitor(port) for port in demo.ports]):
            staff[one].post("shop/rush/")
            buyers.wait_for_orders()
            demo.type(f"stop {one}")
            demo.wait_until_down(one)
            assert "ended early" not in demo.shown(), "the rush ends cleanly"
            buyers.wait_for_orders()
            staff[two].post(f"cluster/{one}/", asked="start")
            demo.visitor(one)

            staff[two].post("shop/rush/")
            staff[two].post("shop/ship/")
            wait_until(lambda: "packed." in staff[one].load(), "shipping to begin", PATIENCE)
            staff[one].post(f"cluster/{two}/", asked="kill")
            demo.wait_until_down(two)
            buyers.wait_for_orders()

            staff[three].post("shop/rush/")
            demo.type(f"kill {three}")
            demo.wait_until_down(three)
            with pytest.raises(HTTPError, match="503") as refusal:
                staff[one].post("shop/buy/1/")
            with refusal.value as answer:
                assert answer.read() == b"Too few processes are running. Nothing was ordered."
            for port in (two, three):
                staff[one].post(f"cluster/{port}/", asked="start")
            for port in (two, three):
                demo.visitor(port)
            wait_until(lambda: "Shipping died after" in staff[one].load(), "the page to say so", PATIENCE)

            staff[one].post("shop/rush/")
            buyers.wait_for_orders()
            demo.type(f"stop {one}", f"kill {two}")
            demo.wait_until_down(one, two)
            demo.type(f"start {one}")
            demo.visitor(one)
            buyers.wait_for_orders()

        for port in (one, three):
            assert_page_agrees_with_the_orders(staff[port].load(), demo)
        orders = demo.sql("SELECT id, customer FROM example_project_order")
        of_visitors = {key for key, customer in orders if " " in customer}  # a rush has only first names
        assert of_visitors >= set(buyers.confirmed)
        assert len(of_visitors) <= len(buyers.confirmed) + len(buyers.unanswered), "a refusal saves nothing"
