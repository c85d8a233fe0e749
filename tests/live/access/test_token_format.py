"""Watch tokens keep their format, so that the processes of a rolling deploy accept each other's."""

import json

import pytest
from django.core import signing

from dref_django.live.access import watch_tokens


@pytest.mark.parametrize("text", ["stock", "", 'a", "b\\', "größe\x1f\N{GRINNING FACE}\ud800"])
def test_salt_is_a_json_list_of_name_alias_and_holder(text):
    name, alias, holder = f"name {text}", text, f"user {text}"
    salt = json.dumps(["dref_django.live.rights", name, alias, holder])
    token = watch_tokens.issue(name, alias, holder, by_session=True)
    assert signing.TimestampSigner(salt=salt).unsign(token) == "s"
