"""Follows the manual's steps that turn the ref field `shop.Article.views` into a column."""

import re
import textwrap

from tests.support.examples import ROOT

PAGE = (ROOT / "docs/operations/removing.md").read_text()


def add_the_pages_function(site):
    """Adds the copying of values to the migration named `column`."""
    (made,) = (site.folder / "shop" / "migrations").glob("*_column.py")
    (function,) = re.findall(r"```python\n(.*?) *```", PAGE, re.DOTALL)
    (operation,) = re.findall(r"`(migrations\.RunPython\(.*?)`", PAGE)
    made.write_text(f"{textwrap.dedent(function)}{made.read_text()}    operations.append({operation})\n")


def convert_by_the_page(site):
    """Replaces the field with a column, and writes the migration."""
    site.models("class Article(models.Model):\n    views = models.BigIntegerField(default=0)")
    site.run('manage("makemigrations shop --name column --noinput")')
    add_the_pages_function(site)
