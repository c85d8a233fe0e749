"""Two visitors see each other come and go, with each transport."""

import pytest

from tests.browser.transports.test_polling import STATE, Site, database, open_live, redis  # noqa: F401

NAME = "<i>bob</i>"
# Moves the page's clock forward, and notes when the server has renewed a visit.
SKIP = """{
  const now = Date.now, real = fetch;
  Date.now = () => now() + 16000;
  window.isRenewed = false;
  window.fetch = async (url, options) => {
    const asked = JSON.parse(options.body ?? options.headers["DRef-Poll"] ?? "{}");
    const response = await real(url, options);
    if (asked.visits && Object.values((await response.clone().json()).visits)[0] > 15) isRenewed = true;
    return response;
  };
  dispatchEvent(new Event("online"));
}"""


@pytest.mark.parametrize(("server", "transport"), [("gunicorn", "poll"), ("uvicorn", "websocket")])
def test_visitors_see_each_other_come_and_go(chrome, database, redis, server, transport):  # noqa: F811
    with Site(server, database, DREF_BACKEND=redis) as site, chrome.page() as ann, chrome.page() as bob:
        ann.open(site.url + "in")
        open_live(ann, site.url + "presence")
        ann.wait_for_text("#names", "ann")
        assert ann.evaluate(f"{STATE}.drefTransport") == transport

        open_live(bob, site.url + "presence")
        ann.wait_for_text("#names", "ann, guests: 1")
        bob.open(site.url + "in?name=%3Ci%3Ebob%3C/i%3E")
        ann.wait_for_text("#names", "ann", timeout=10)  # sooner than a visit expires

        open_live(bob, site.url + "presence")
        for page in (ann, bob):
            page.wait_for_text("#names", f"{NAME}, ann")
            page.wait_for_text("#count", "2")

        ann.evaluate("document.addEventListener('dref:refresh', () => (window.isRefreshed = true))")
        site.get(f"change/{len(server)}")
        ann.wait_for("window.isRefreshed")
        ann.wait_for_text("#own", f"{NAME}ann")
        member = "[own.querySelector('b').title, own.querySelector('b').getAttribute('onclick')]"
        assert ann.evaluate(member) == [NAME, "{name}"]

        ann.evaluate(SKIP)
        ann.wait_for("isRenewed", timeout=10)

        bob.evaluate("document.querySelectorAll('dref-presence').forEach((each) => each.remove())")
        ann.wait_for_text("#count", "1", timeout=10)
        assert not ann.complaints
