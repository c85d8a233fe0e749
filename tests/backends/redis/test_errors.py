"""Error replies as Redis 6.2 words them. `.ci/run oldest` has the real server."""

import pytest
from redis.exceptions import ResponseError

from dref_django.backends.redis import errors

DEMOTED = "@user_script: 81: -READONLY You can't write against a read only replica."


@pytest.mark.parametrize("text", [DEMOTED, f"Error running script (call to f_b1c5): @user_script:81: {DEMOTED}"])
def test_demoted_primary_is_recognized_inside_the_error_of_a_script(text):
    assert errors.may_be_replaced(ResponseError(text))


def test_stored_value_with_the_same_words_is_not_an_error():
    assert not errors.may_be_replaced(DEMOTED.encode())
