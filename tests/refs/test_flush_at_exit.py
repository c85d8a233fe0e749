"""At exit, buffered counters are sent even to a server whose replies are lost, because no later flush can send them."""

from tests.refs import unanswered_flush
from tests.support.children import Child
from tests.support.kinds import installed, make


def test_exit_after_a_lost_reply_still_sends_the_rest(request):
    with installed(make("redis", request)) as backend:
        with Child(f"from {unanswered_flush.__name__} import main; main()", backend) as child:
            child.hears("flushed")
            assert unanswered_flush.stored_parts() == 1
            child.tell("exit")
            assert child.ends() == 0
        assert unanswered_flush.stored_parts() == 2
