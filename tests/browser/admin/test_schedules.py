"""Changing the times of a schedule in a browser, and going back."""

from example_project.people import SUPERUSER
from tests.browser.admin.looks import look
from tests.browser.admin.staff import REFS, logged_in

FORM = "#content a[href*='schedules/times/']"


def test_times_are_previewed_changed_and_reset(get_demo, chrome, tmp_path):
    with logged_in(chrome, get_demo("redis"), SUPERUSER) as staff:
        staff.visit(f"{REFS}schedules/")
        staff.press(FORM)
        staff.fill("#id_expression", "30 5 * * mon-fri")
        staff.press("#content button[name=preview]")
        look(staff, "times", tmp_path, tmp_path)
        assert staff.page.evaluate("innerWidth") == 360  # a phone zooms out to fit a long name
        staff.page.look(width=1200, height=800, scheme="light")
        staff.press("#content button[name=save]")
        assert "At 05:30 on Monday through Friday" in staff.texts("#content tbody th")[0]
        staff.press(FORM)
        staff.press("#content button[value=reset]")
        assert "Every 2 s" in staff.texts("#content tbody th")[0]
