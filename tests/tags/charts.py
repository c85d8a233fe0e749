"""Reads the lines of a rendered chart."""

import html
import json
import re


def lines(rendered):
    return json.loads(html.unescape(re.search(r'series="(.*?)"', rendered)[1]))
