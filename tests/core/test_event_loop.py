"""The process's background loop."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

from dref_django.core import event_loop
from dref_django.core.concurrency.waker import Waker
from tests.support.processes import run_python
from tests.support.scripted import PATIENCE


class TestLoop:
    def test_there_is_one_however_many_threads_ask(self) -> None:
        with ThreadPoolExecutor(8) as pool:
            loops = set(pool.map(lambda _: event_loop.get_loop(), range(64)))
        assert len(loops) == 1

    def test_work_runs_on_its_daemon_thread(self) -> None:
        async def where() -> tuple[bool, str, bool]:
            thread = threading.current_thread()
            return event_loop.on_loop(), thread.name, thread.daemon

        assert event_loop.submit(where()).result(PATIENCE) == (True, "dref-background", True)
        assert not event_loop.on_loop()

    def test_nothing_starts_at_import(self) -> None:
        program = (
            "import threading, os\nos.environ['DJANGO_SETTINGS_MODULE'] = 'tests.settings'\n"
            "import django; django.setup()\n"
            "from dref_django import *\n"
            "import dref_django.refs.ref, dref_django.streams.stream, dref_django.locks.lock\n"
            "Counter('n').on_change(print)\n"
            "print(threading.active_count())"
        )
        assert run_python(program) == "1\n"

    def test_exit_ends_what_runs_after_later_stages_have_ended(self) -> None:
        program = (
            "import asyncio\nfrom dref_django.core import event_loop; from dref_django.core.process import lifecycle\n"
            "async def run():\n"
            "    try:\n        await asyncio.Event().wait()\n    finally:\n        print('cancelled')\n"
            "event_loop.STOP_TIMEOUT = 60\n"
            "task = event_loop.submit(run())\n"
            "event_loop.submit(asyncio.sleep(0)).result()\n"
            "lifecycle.register(lifecycle.Stage.LOCKS, at_exit=lambda: print('released'))"
        )
        assert run_python(program) == "released\ncancelled\n"

    def test_task_that_will_not_end_does_not_keep_the_interpreter(self) -> None:
        program = (
            "import asyncio\nfrom contextlib import suppress\nfrom dref_django.core import event_loop\n"
            "event_loop.STOP_TIMEOUT = 0.1\n"
            "async def run():\n"
            "    while True:\n"
            "        with suppress(asyncio.CancelledError):\n"
            "            await asyncio.Event().wait()\n"
            "event_loop.submit(run())\n"
            "event_loop.submit(asyncio.sleep(0)).result()"
        )
        run_python(program, silent=False)  # asyncio complains of the task

    def test_child_of_a_fork_has_a_loop_of_its_own(self) -> None:
        program = (
            "import asyncio, os\nfrom dref_django.core import event_loop\n"
            "loop = event_loop.get_loop()\n"
            "child = os.fork()\n"
            "mine = event_loop.get_loop()\n"
            "assert (mine is loop) == (child != 0)\n"
            "assert event_loop.submit(asyncio.sleep(0, 5)).result(60) == 5\n"
            "if child:\n    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0"
        )
        run_python(program)


class TestWaker:
    def test_ring_wakes_threads_and_tasks(self) -> None:
        waker = Waker()

        async def wait() -> bool:
            return await waker.await_(PATIENCE)

        with ThreadPoolExecutor(3) as pool:
            waiting = [pool.submit(waker.wait, PATIENCE), *(pool.submit(lambda: asyncio.run(wait())) for _ in range(2))]
            threading.Timer(0.01, waker.set).start()
            assert [each.result(PATIENCE) for each in waiting] == [True] * 3

    async def test_ring_is_remembered_until_it_is_cleared(self) -> None:
        waker = Waker()
        waker.set()
        assert waker.is_set()
        assert await waker.await_(0)
        assert waker.wait(0)
        waker.clear()
        assert not waker.wait(0)
        assert not await waker.await_(0.001)

    async def test_cancelled_waiter_is_forgotten(self) -> None:
        waker = Waker()
        for _ in range(2):  # the second must not be woken in the place of the first
            task = asyncio.create_task(waker.await_(None))
            await asyncio.sleep(0)
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
        assert not waker._waiting

    def test_ring_after_a_waiters_loop_has_ended_is_harmless(self) -> None:
        waker = Waker()
        loop = asyncio.new_event_loop()
        task = loop.create_task(waker.await_(None))
        loop.run_until_complete(asyncio.sleep(0))
        waiting = list(waker._waiting)
        task.cancel()
        loop.run_until_complete(asyncio.gather(task, return_exceptions=True))
        loop.close()
        waker._waiting = waiting
        waker.set()
