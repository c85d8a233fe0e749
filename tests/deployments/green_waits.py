"""A program in which a native thread ends each kind of wait of a greenlet. It prints the names of those that hang."""

from gevent import monkey

monkey.patch_all()

import gevent  # noqa: E402

from dref_django.core.concurrency import mutex as mutexes  # noqa: E402
from dref_django.core.concurrency.futures import Future  # noqa: E402
from dref_django.core.concurrency.threads import job_queue, start_native_thread  # noqa: E402
from dref_django.core.concurrency.waker import Waker  # noqa: E402
from tests.support.patience import FOR_EVER, PATIENCE  # noqa: E402


def waiting(wait, *args):
    """Returns a greenlet that is blocked in `wait`."""
    greenlet = gevent.spawn(wait, *args)
    gevent.idle()
    assert not greenlet.ready()
    return greenlet


def natively(function):
    return start_native_thread(function, "native")


def event():
    waker = Waker()
    waiter = waiting(waker.wait)
    natively(waker.set)
    assert waiter.get()


def future():
    result = Future()
    waiter = waiting(result.result, FOR_EVER)
    natively(lambda: result.set_result(1))
    assert waiter.get() == 1


def queue_with_a_killed_waiter():
    jobs = job_queue()
    killed, *others = [waiting(jobs.get) for _ in range(3)]
    killed.kill(block=False)
    jobs.put(1)
    assert others[0].get() == 1
    natively(lambda: jobs.put(2))
    assert others[1].get() == 2


def end_of_thread():
    gate = job_queue(native=True)
    waiter = waiting(natively(gate.get).wait)
    gate.put(None)
    assert waiter.get()


def mutex():
    shared = mutexes.new_mutex()
    inside = []

    def enter(sleep):
        for _ in range(100):
            with shared:
                inside.append("in")
                sleep(0.0001)  # lets the others run
                inside.append("out")

    threads = [natively(lambda: enter(monkey.get_original("time", "sleep"))) for _ in range(2)]
    gevent.joinall([gevent.spawn(enter, gevent.sleep) for _ in range(3)], raise_error=True)
    assert all(ended.wait(FOR_EVER) for ended in threads)
    assert inside == ["in", "out"] * 500


def condition():
    shared = mutexes.new_mutex()
    changed = mutexes.new_condition(shared)

    def holding(function, *args):
        with shared:
            return function(*args)

    waiter = waiting(holding, changed.wait, FOR_EVER)
    natively(lambda: holding(changed.notify))
    assert waiter.get()


def main():
    checks = [event, future, queue_with_a_killed_waiter, end_of_thread, mutex, condition]
    running = {check.__name__: gevent.spawn(check) for check in checks}
    gevent.joinall(list(running.values()), timeout=PATIENCE / 2)
    print([name for name, greenlet in running.items() if not greenlet.successful()], flush=True)

    # Nothing else keeps the hub running here, as in a management command.
    assert natively(lambda: monkey.get_original("time", "sleep")(0.05)).wait()
    waiting(job_queue().get)
    gevent.wait()  # an idle background thread does not keep a script from ending


if __name__ == "__main__":
    main()
