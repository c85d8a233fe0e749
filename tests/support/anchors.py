"""Finds the anchors that mark warnings in the manual, so that tests need not match their wording."""

import re

ANCHOR = re.compile(r'<span id="([\w-]+)"></span>(?=[^\s|])')


def anchors_in(text):
    """The ids of the anchors that text follows directly. One that has lost its sentence does not count."""
    return set(ANCHOR.findall(text))
