"""`dref_attr` compares with a variable's value, and never with its name."""

from typing import Literal

import pytest
from django.contrib.auth.models import AnonymousUser
from django.db.models import TextChoices
from django.template import TemplateSyntaxError

from dref_django import DRef, track
from tests.live.sources.columns.pages import Element
from tests.live.sources.routes.models import Bidder, Lot, Team
from tests.live.sources.routes.site import opened, rendered


class Kind(TextChoices):
    WORD = "word"


@pytest.fixture
def title(auction):
    track(Lot, live=["leader"])
    track(Bidder, live=["team"])
    team = Team.objects.create(name="north")
    context = {
        "lot": auction.lot,
        "empty": Lot.objects.create(),
        "ann": auction.ann,
        "bob": auction.bob,
        "me": auction.ann.pk,
        "guest": AnonymousUser(),
        "team": team,
        "member": Bidder.objects.create(name="True", team=team),
        "done": 3,
        "word": "ann",
        "owner": DRef("test.owner", 1),
        "state": DRef("test.state", "done"),
        "kind": DRef("test.kind", Kind.WORD),
        "literal": DRef("test.literal", "word", type=Literal["word", "number"]),
        "locale": DRef("test.locale", "en.US"),
    }

    def title(subject, case):
        html = rendered(f'<p {{% dref_attr {subject} "title" "no" {case}="yes" %}}>', **context)
        return Element(html).attributes["title"]

    return title


def test_variable_is_compared_by_its_value_and_a_word_as_text(title):
    expected = {
        ("lot.leader_id", "ann.pk"): "yes",
        ("lot.leader_id", "bob.pk"): "no",
        ("lot.leader_id", "me"): "yes",
        ("lot.leader", "ann"): "yes",
        ("lot.leader", "bob"): "no",
        ("member.team", "team"): "yes",
        ("lot.leader.name", "ann.name"): "yes",
        ("owner", "ann.pk"): "yes",
        ("owner", "me"): "yes",
        ("owner", "1"): "yes",
        ("lot.leader.name", "ann"): "yes",  # a row is no text, so this is the word
        ("state", "done"): "yes",
        ("kind", "word"): "yes",  # the type lists the word, so the variable of that name is not meant
        ("literal", "word"): "yes",
        ("lot.leader.name", "'word'"): "no",
        ("locale", "'en.US'"): "yes",
        ("empty.leader", "None"): "yes",
        ("empty.leader_id", "guest.pk"): "no",
        ("empty.leader", "guest"): "no",
        ("empty.leader", "guest.profile.pk"): "no",
        ("ann.name", "member.name"): "no",
    }
    assert {pair: title(*pair) for pair in expected} == expected


@pytest.mark.parametrize(
    ("subject", "case", "message"),
    [
        ("lot.leader_id", "user.pk", "missing from the context"),
        ("lot.leader_id", "mine", "missing from the context"),
        ("locale", "en.US", 'write "en.US"='),
        ("lot.leader.name", "word", "a text or a variable"),
    ],
)
def test_unclear_name_raises(title, subject, case, message):
    with pytest.raises(TemplateSyntaxError, match=message):
        title(subject, case)


def test_open_page_compares_each_new_value_with_the_variable(client, auction):
    track(Lot, live=["leader"])
    source = '{% with me=2 %}<p {% dref_attr lot.leader_id "hidden" True me=False %}>You lead</p>{% endwith %}'
    page = opened(client, source)
    assert page.text == ""
    Lot.objects.update(leader=auction.bob)
    assert page.text == "You lead"
