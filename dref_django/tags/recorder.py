"""The script that a page's first block writes, to record what other scripts change while the page loads.

Only a `dref_block` after `dref_script` writes it: then the response is a whole page, and its nonce is known.
"""

from typing import Any

from django.template import Context
from django.templatetags.static import static
from django.utils.html import format_html

lazy from dref_django.refs.shared_html import is_in_cached_fragment

from .render_cache import once_per_render
lazy from .elements import attributes_of


def allow(context: Context, attributes: dict[str, Any]) -> None:
    """Lets the next `dref_block` load the script that tracks other scripts' DOM changes.

    `attributes` are those that the Content Security Policy requires on the script.
    """
    _pending(context)[:] = [attributes]


def script(context: Context) -> str:
    """Returns the `<script>` tag that records other scripts' DOM changes, so that a block's refresh can keep them.

    Returns it at most once per call of `allow()`, and never in a cached fragment or for htmx. Otherwise returns "".
    """
    pending = _pending(context)
    if not pending or is_in_cached_fragment():
        return ""
    allowed = pending.pop()
    # htmx would run the script in a page that has loaded already, and that has another nonce.
    if "HX-Request" in getattr(getattr(context, "request", None), "headers", ()):
        return ""
    own = {"src": static("dref_django/block-recorder.js"), "data-dref-recorder": static("dref_django/block-widgets.js")}
    return format_html("<script{}></script>", attributes_of(own, allowed))


def _pending(context: Context) -> list[dict[str, Any]]:
    return once_per_render(context, __name__, list)
