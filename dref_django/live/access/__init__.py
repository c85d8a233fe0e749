"""Decides who a page's visitor is, and what they may watch. Begin with `watch_check.py`, which asks the policy."""
