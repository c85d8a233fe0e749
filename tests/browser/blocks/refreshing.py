"""Puts HTML into a block, and refreshes it."""

from tests.browser.blocks.visits import change

HELD = "[...document.querySelectorAll('[data-dref-held]')].map((each) => each.id || each.localName)"


def block(content):
    return "{% dref_block changed %}" + content + "{% enddref_block %}"


STEP = block("<h1>{{ step }}</h1>")


def refresh(desk, page, **context):
    step = desk.context.get("step", 0) + 1
    change(desk, step=step, **context)
    page.wait_for_text("h1", str(step))
