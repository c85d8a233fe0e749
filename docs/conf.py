"""Configuration of the documentation site: `make docs` builds it with Sphinx from the Markdown in this directory."""

import logging
import re
import sys
from pathlib import Path

import django
from django.conf import settings
from sphinx.application import Sphinx

import dref_django

ROOT = Path(__file__).resolve().parent.parent
sys.path.append(str(ROOT / "docs"))  # for the extension `generated`

# The reference is generated from the docstrings, and importing the models needs Django to be set up.
settings.configure(
    INSTALLED_APPS=["django.contrib.admin", "django.contrib.auth", "django.contrib.contenttypes", "dref_django"],
    USE_TZ=True,
)
django.setup()

project = "dref_django"
copyright = "the authors of dref_django, Apache-2.0"  # noqa: A001 -- Sphinx calls it so
version = release = dref_django.__version__

extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.intersphinx", "generated"]
html_theme = "furo"
html_title = f"dref_django {release}"
html_static_path = ["images"]
html_search_scorer = str(ROOT / "docs/search_scorer.js")
html_copy_source = False
html_show_sphinx = False

myst_heading_anchors = 4  # links such as locks.md#fencing, as code hosts make them

autodoc_member_order = "bysource"
autodoc_default_options = {"members": True}
autodoc_mock_imports = ["openfeature", "rest_framework"]  # optional packages that the extra `docs` lacks
autodoc_typehints = "none"  # else a class is listed once for each overload
default_role = "py:obj"  # docstrings put names in single backticks: a link where the name is known, else code

intersphinx_mapping = {
    "python": ("https://docs.python.org/3", None),
    "django": ("https://docs.djangoproject.com/en/stable", "https://docs.djangoproject.com/en/stable/_objects/"),
}
intersphinx_timeout = 5  # seconds

FROM_ABOVE = {"changelog": "CHANGELOG.md", "contributing": "CONTRIBUTING.md", "security": "SECURITY.md"}
"""Pages that show a file from the top of the repository."""
PAGES = {"README.md": "index.rst"} | {file: f"{page}.md" for page, file in FROM_ABOVE.items()}

NO_NETWORK = "failed to reach any of the inventories"
"""Without a network, links into other documentation are plain names. Sphinx gives this warning no type by which
`suppress_warnings` could name it."""


def read_page(app: Sphinx, page: str, content: list[str]) -> None:
    """Completes the text of a page: what comes from the top of the repository, links to there, and pictures."""
    text = content[0]
    if page in FROM_ABOVE:
        text = (ROOT / FROM_ABOVE[page]).read_text().replace("](docs/", "](")
    for file, target in PAGES.items():
        text = re.sub(rf"\]\((?:\.\./)*{re.escape(file)}", f"](/{target}", text)
    content[0] = text.replace('"../images/', '"../_static/')


def is_error(record: logging.LogRecord) -> bool:
    if str(record.msg).startswith(NO_NETWORK):
        record.levelno, record.levelname = logging.INFO, "INFO"
    return True


def setup(app: Sphinx) -> None:
    logging.getLogger("sphinx.sphinx.ext.intersphinx").addFilter(is_error)
    app.connect("source-read", read_page)
