"""Finds an example in the manual."""

from tests.support.examples import BLOCK, ROOT


def example(page, containing):
    (code,) = [code for _, code in BLOCK.findall((ROOT / page).read_text()) if containing in code]
    return code
