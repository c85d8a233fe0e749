"""Waits until the background loop has passed a test of the real freeze detector, and prints whether it runs."""

from dref_django.core import event_loop, freezes
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

if __name__ == "__main__":
    event_loop.get_loop()
    before = freezes.detector.trusted_at
    wait_until(lambda: freezes.detector.trusted_at > before, "a passed test", PATIENCE)
    print(freezes.detector.is_running())
