"""The seeds, the number of blocks and the kinds of list for the random tests."""

import os

SEEDS = os.environ.get("DREF_TEST_ENTRY_SEEDS", "1").split()
BLOCKS = 100
LISTS = {"tr": ("<table><tbody>", "</tbody></table>"), "li": ("<ul>", "</ul>"), "div": ("<div>", "</div>")}
