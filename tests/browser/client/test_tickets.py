"""A ticket may carry the page's language, which changes when Turbo or htmx loads another page."""

from tests.browser.client.connecting import connected

FLAG = '<dref-flag name="dref.flag:banner" data-ticket="{}"></dref-flag>'


def test_name_is_asked_for_again_with_another_ticket(module):
    connected(module, FLAG.format("de"))
    module.sent()
    module.show(FLAG.format("de"))
    assert module.sent() == []
    module.show(FLAG.format("fr"))
    unwatch, watch = module.sent()
    assert (unwatch["type"], watch["tickets"]) == ("unwatch", {"dref.flag:banner": "fr"})
