"""Lets one thread run at a time, on a virtual clock, so that a run repeats exactly and waiting takes no time.

A thread runs until it waits, ends or wakes an event loop. Then the ready thread with the highest priority takes over.
If none is ready, the clock jumps to the next deadline.
"""

import _thread
import asyncio
import logging
import math
import queue
import selectors
import sys
import threading
import time


class Runner:
    """The state of one thread. Its group is "A" or "B" for the threads of a scenario, and "*" for any other."""

    deadline = math.inf
    ident = _thread.get_ident()  # `spawn` replaces it
    is_paused = must_exit = False

    def __init__(self, name):
        self.name = name
        self.group = name if name in ("A", "B") else "*"
        self.condition = lambda: True
        self.permit = _thread.allocate_lock()
        self.permit.acquire()

    def is_ready(self):
        return self.must_exit or self.deadline <= now or self.condition()


now = START = 1000.0
current = main = Runner("main")
runners = [main]
order = "*AB"  # the groups, from the highest priority to the lowest
tracer = None  # the trace function, which each thread adopts when it gets its turn


def read_clock(*_):
    global now
    now += 2e-6
    return now


def wait(condition=lambda: False, *, seconds=math.inf):
    """Lets other threads run until the condition holds or the time is over. Returns whether it holds."""
    runner = current
    if runner.ident != _thread.get_ident():
        return condition()  # a finalizer on a thread that has ended must not take another one's turn
    runner.condition = condition
    runner.deadline = now + seconds
    _pass_turn()
    _await_turn(runner)
    if runner.must_exit:
        raise SystemExit
    return condition()


def spawn(name, function):
    """Starts a thread, and returns a function that tells whether it has ended."""

    def run():
        _await_turn(runner)
        try:
            function()
        except BaseException:
            if not runner.must_exit:
                logging.getLogger("dref_django").exception("the thread %s failed:", name)
        sys.settrace(None)  # finalizers can run as the thread exits
        runners.remove(runner)
        _pass_turn()

    runner = Runner(name)
    runners.append(runner)
    runner.ident = _thread.start_new_thread(run, ())
    return lambda: runner not in runners


def reset():
    """Ends all threads but the main one, even those that hang, and resets the clock."""
    global now
    for runner in runners:
        runner.must_exit = runner is not main
    wait(lambda: runners == [main])
    now = START


def _pass_turn():
    global current, now
    while not (ready := [runner for runner in runners if runner.is_ready()]):
        now = min(runner.deadline for runner in runners) + 0.001  # threads with nearly the same deadline must race
    current = min(ready, key=lambda runner: (runner is main, runner.is_paused, order.index(runner.group)))
    current.is_paused = False
    current.permit.release()


def _await_turn(runner):
    runner.permit.acquire()
    if runner is not main and sys.gettrace() is not tracer:
        sys.settrace(tracer)


class Lock:
    depth = 0
    owner = None

    def acquire(self, blocking=True, timeout=-1):
        if self.depth and not (isinstance(self, RLock) and self.owner is current):
            seconds = math.inf if timeout < 0 else timeout
            if not blocking or not wait(lambda: not self.depth, seconds=seconds):
                return False
        self.owner = current
        self.depth += 1
        return True

    def release(self, *_):
        self.depth -= 1

    def locked(self):
        return self.depth > 0

    __enter__ = acquire
    __exit__ = _at_fork_reinit = release  # the last one only has to exist, because this process never forks


class RLock(Lock):
    pass


class Selector(selectors.SelectSelector):
    is_woken = False

    def select(self, timeout=None):
        if timeout != 0:
            wait(lambda: self.is_woken, seconds=timeout or math.inf)
        self.is_woken = False
        return []  # the memory backend has no sockets


def _wake_loop(loop):
    loop._selector.is_woken = True
    wait(lambda: True)  # the real method writes to a socket, which lets other threads run


def install():
    """Replaces this process's threads, locks, selectors and clocks for good."""
    threading.Thread.start = lambda thread: spawn(thread.name, thread.run)
    threading.Lock = threading._allocate_lock = Lock
    threading.RLock = _thread.RLock = RLock
    queue.SimpleQueue = queue.Queue  # this one is written in Python, so it uses the locks above
    selectors.DefaultSelector = Selector
    asyncio.SelectorEventLoop._write_to_self = _wake_loop
    time.time = time.monotonic = time.clock_gettime = read_clock
    time.time_ns = lambda: round(read_clock() * 1e9)
    time.process_time = lambda: 0.0
    time.sleep = lambda seconds: wait(seconds=seconds)
