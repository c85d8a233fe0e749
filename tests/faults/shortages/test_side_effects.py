"""A shortage does not feed itself: it leaks no descriptors, floods no log, and blocks no log handler."""

import pytest


@pytest.mark.parametrize(("kind", "call"), [("memory", "peek"), ("raft", "get")])
@pytest.mark.parametrize("shortage", ["no_threads()", "limited(resource.RLIMIT_NOFILE, free + 1)"])
def test_refused_event_loop_leaves_nothing_behind(exit_code, kind, call, shortage):
    program = f"""
        import gc, resource, sys
        price = DRef("price", 0)
        ignored = []
        sys.unraisablehook = ignored.append
        gc.disable()
        before = os.listdir("/dev/fd")
        os.close(free := os.dup(0))
        with {shortage}:
            for _ in range(20):
                with contextlib.suppress(RuntimeError, OSError, Unavailable):
                    price.{call}()
                    raise SystemExit("the call needed no loop")
        assert os.listdir("/dev/fd") == before
        gc.collect()
        assert not ignored
    """
    assert exit_code(program, kind) == 0


def test_refused_thread_is_logged_once(exit_code):
    program = """
        records = []
        on_log(records.append)
        views = Counter("views", flush_interval=0.01)
        with no_threads():
            for _ in range(100):
                views.increment()
        views.increment()
        wait_until(lambda: Counter("views").get() == 101, "the sum", PATIENCE)
        assert len(records) == 1
    """
    assert exit_code(program) == 0


def test_callbacks_that_cannot_listen_are_logged_once(exit_code):
    program = """
        from django.core.signals import request_started
        DRef("price", 0).on_change(print)
        records = []
        on_log(records.append)
        with no_threads():
            for row in range(100):
                request_started.send(None, environ={})
                Counter(f"views:{row}").get()
        assert sum("callbacks" in record.getMessage() for record in records) == 1
    """
    assert exit_code(program) == 0


def test_log_handler_of_any_thread_may_count_during_the_warning(exit_code):
    program = """
        from concurrent.futures import ThreadPoolExecutor
        warnings = Counter("warnings", flush_interval=FOR_EVER)
        pool = ThreadPoolExecutor(1)
        pool.submit(int).result()

        def count(record):
            pool.submit(warnings.increment).result(PATIENCE / 2)
            warnings.increment()

        on_log(count)
        with no_threads():
            Counter("views", flush_interval=FOR_EVER).increment()
        warnings.flush()
        assert Counter("warnings").get() == 2
    """
    assert exit_code(program) == 0


@pytest.mark.trial
def test_lease_is_renewed_while_a_log_handler_stalls(exit_code):
    program = """
        stalls = threading.Event()
        may_go_on = threading.Event()
        on_log(lambda record: stalls.set() or may_go_on.wait())
        price = DRef("price", 0)
        price.peek()
        with lock("billing", ttl=9) as held, no_threads():
            price.on_change(lambda change: None)
            assert stalls.wait(PATIENCE)
            for _ in range(2):
                before = held.deadline()
                wait_until(lambda: held.deadline() > before, "a renewal", PATIENCE / 2)
            may_go_on.set()
    """
    assert exit_code(program, timeout=1) == 0


def test_callers_that_start_a_thread_together_get_one(exit_code):
    program = """
        from dref_django.core.concurrency.lazy_thread import LazyThread
        ran = []
        started = []
        lazy = LazyThread("lazy", lambda: ran.append(True))
        start = threading.Thread.start

        def start_with_a_rival(thread):
            started.append(thread)
            if len(started) == 1:
                lazy.start()
            start(thread)
            thread.join()

        threading.Thread.start = start_with_a_rival
        lazy.start()
        lazy.start()
        assert (len(started), len(ran)) == (2, 1)
    """
    assert exit_code(program) == 0
