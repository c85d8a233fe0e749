"""Checks an admin page's accessibility and layout, and takes its picture."""

import struct
from pathlib import Path

from tests.browser.admin.staff import Staff
from tests.browser.demo.accessibility import faults

WIDTH = 1200
OURS = "#content-main"
"""What is around it is Django's own."""

PICTURED = ("refs", "ref")
"""In the documentation."""


def look(staff: Staff, name: str, pictures: Path, others: Path) -> None:
    for scheme in ("light", "dark"):
        staff.page.look(width=WIDTH, height=800, scheme=scheme)
        staff.page.wait_for("document.getAnimations().length === 0")
        assert (name, scheme, faults(staff.page, within=OURS)) == (name, scheme, [])
        picture = (pictures if name in PICTURED else others) / f"admin-{name}-{scheme}.png"
        staff.page.screenshot(picture)
        assert struct.unpack(">II", picture.read_bytes()[16:24])[0] == WIDTH
    if name in PICTURED:
        clipped = "[...document.querySelectorAll('.dref-scroll')].some((box) => box.scrollWidth > box.clientWidth)"
        assert not staff.page.evaluate(clipped), f"a column of {name} is clipped"
        wrapped = "[...document.querySelectorAll('.dref tbody th a')].filter((a) => a.getClientRects().length > 1)"
        assert [text for text in staff.page.evaluate(f"{wrapped}.map((a) => a.textContent)") if len(text) <= 20] == []
    staff.page.look(width=360, height=800, scheme="light")
    assert staff.page.evaluate("document.documentElement.scrollWidth") <= 360, f"{name} scrolls sideways"
    staff.page.wait_for("document.getAnimations().length === 0")
    staff.page.screenshot(others / f"admin-{name}-phone.png")
