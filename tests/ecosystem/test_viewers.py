"""Under django-tenants, `{% dref_presence %}` lists only the visitors of the page's own tenant."""

from tests.ecosystem.tenant_site import tenant_site

PROGRAM = """
    import json, re, sys
    from django import http, test, urls
    from django.contrib.auth.models import User
    from django.template import engines
    from django_tenants.utils import schema_context
    from dref_django import Presence

    def view(request):
        context = {"article": Article(pk=1), "client": Client.objects.get(schema_name="acme")}
        tag = "{% load dref %}{% dref_presence " + request.GET["room"] + " %}"
        return http.HttpResponse(engines["django"].from_string(tag).render(context, request))

    def sign_in(get_response):
        def middleware(request):
            if name := request.headers.get("Name"):
                request.user = User(pk=1, username=name)
            return get_response(request)
        return middleware

    def visit(host, user, room, page_of=None):
        browser = test.Client(headers={"Host": host, "Name": user})
        html = (page_of or browser).get("/", {"room": room}).text
        name, right = re.search(r' name="([^"]*)" data-right="([^"]*)"', html).groups()
        question = {"names": [name], "rights": {name: right}, "visits": {name.split(":", 2)[2]: host + user}}
        answer = browser.post("/dref/poll/", question, "application/json", headers={"DRef-Refresh": "poll"}).json()
        return json.loads(answer["messages"][0].get("text", "{}")).get("names")

    sys.modules["sign_in"] = type(sys)("sign_in")
    sys.modules["sign_in"].sign_in = sign_in
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, "sign_in.sign_in"]
    settings.ROOT_URLCONF = (urls.path("", view), urls.path("dref/", urls.include("dref_django.urls")))

    for room in ('"lobby"', "article", "client", '"acme/hall"'):
        assert visit("acme", "ann", room) == ["ann"], room
        assert visit("globex", "gus", room) == ["gus"], room
    visit("globex", "eve", '"lobby"', page_of=test.Client(headers={"Host": "acme"}))  # with a guest's token
    with schema_context("acme"):
        for room in ("acme/lobby", Article(pk=1), "acme/hall"):
            assert Presence(room).list() == {"1": {"name": "ann"}}, room

    visit("acme", "", '"everybody"')
    visit("globex", "", '"everybody"')
    assert Presence("everybody").count() == 2
"""


def test_tenants_have_their_own_rooms_unless_the_name_is_shared(tmp_path, redis_server, postgres_server):
    with tenant_site(tmp_path, redis_server.url, postgres_server.url) as site:
        site.run(PROGRAM, DREF_SHARED_NAMES=["everybody"])
