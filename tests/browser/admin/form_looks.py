"""Checks how a form of settings looks."""

from tests.browser.demo.accessibility import faults


def look(staff, name, folder):
    for width, scheme in ((1200, "light"), (1200, "dark"), (360, "light")):
        staff.page.look(width=width, height=900, scheme=scheme)
        staff.page.wait_for("document.getAnimations().length === 0")
        # Django's own script adds the shortcuts. In 6.1 their aria-label is English, whatever their text is.
        assert faults(staff.page, within="#content-main", without=(".datetimeshortcuts",)) == []
        assert staff.page.evaluate("document.documentElement.scrollWidth") <= width
        staff.page.screenshot(folder / f"admin-{name}-{scheme if width > 400 else 'phone'}.png")
    staff.page.look(width=1200, height=900, scheme="light")
