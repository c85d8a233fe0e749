"""Translates the texts that the scripts of live pages show. Each text is also in a script, as its fallback."""

import json
from typing import Final

from django.utils.translation import gettext, gettext_noop, pgettext

TEXTS: Final = (
    gettext_noop("reconnecting, values as of {since}"),
    gettext_noop("values may be old since {since}"),
    gettext_noop("{reason}, values as of {since}"),
    gettext_noop("{label}, the last {window}"),
    gettext_noop("no values yet"),
    gettext_noop("now {value}, lowest {lowest}, highest {highest}"),
    gettext_noop("{label}: no values"),
    gettext_noop("{label}: total {value}, lowest {lowest}, highest {highest}"),
    gettext_noop("{label}: mean {value}, lowest {lowest}, highest {highest}"),
    gettext_noop("{label}: minimum {value}, lowest {lowest}, highest {highest}"),
    gettext_noop("{label}: maximum {value}, lowest {lowest}, highest {highest}"),
)


def script_texts() -> dict[str, str]:
    """Returns `{HTML attribute: JSON}` with our JavaScript's messages in the active language; `{}` if untranslated."""
    texts = {text: gettext(text) for text in TEXTS}
    texts["connecting"] = pgettext("dref status", "connecting")
    texts["live"] = pgettext("dref status", "live")
    texts["offline"] = pgettext("dref status", "offline")
    texts["server unreachable"] = pgettext("dref status", "server unreachable")
    texts["server problem"] = pgettext("dref status", "server problem")
    texts["signed out"] = pgettext("dref status", "signed out")
    texts["no access"] = pgettext("dref status", "no access")
    texts["item deleted"] = pgettext("dref status", "item deleted")
    texts["page changed"] = pgettext("dref status", "page changed")
    texts["paused until you finish"] = pgettext("dref status", "paused until you finish")
    texts["not up to date"] = pgettext("dref status", "not up to date")
    texts["Reload"] = pgettext("dref status", "Reload")
    translated = {text: translation for text, translation in texts.items() if translation != text}
    if not translated:
        return {}
    return {"data-dref-texts": json.dumps(translated, ensure_ascii=False, separators=(",", ":"))}
