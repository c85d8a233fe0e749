"""The scripts of a live page show their texts in the page's language."""

import json

from django.utils import translation

from dref_django.tags.script_texts import script_texts
from tests.browser.client.connecting import connected


def test_status_and_chart_in_german(module):
    with translation.override("de"):
        texts = json.dumps(script_texts()["data-dref-texts"])
    module.run(f"void (document.head.appendChild(document.createElement('script')).dataset.drefTexts = {texts})")
    connected(module, '<dref-chart name="a" label="Besuche">1</dref-chart><dref-status></dref-status>')
    assert module.text("dref-status") == "Verbindung wird hergestellt"
    module.snapshot("a", "7")
    summary = "document.querySelector('dref-chart').chart?.summary.textContent"
    module.wait_for(f"{summary} === 'aktuell 7, niedrigster Wert 7, höchster Wert 7'")
    module.drop()
    assert module.text("dref-status").startswith("Verbindung wird wiederhergestellt, Werte von ")
