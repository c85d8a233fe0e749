"""Runs each scenario with a pause before each of its lines in turn, and reports the faults."""

import argparse
import asyncio
import gc
import itertools
import logging
import random
import re
import shlex
from collections import Counter
from functools import cache, partial

import dref_django
from dref_django import backends
from dref_django.core import event_loop
from dref_django.core.concurrency import jitter
from dref_django.core.process import lifecycle
from dref_django.streams import callbacks

from . import scheduler
from .scenarios import KNOWN_FAULTS, SCENARIOS
from .steps import LATENCY, Steps

TRACED = r"streams/|signals|refs/ref\.|fields/reading/|rollouts/flag|core/concurrency/(waker|job_thread|lazy_thread)"
"""The files in which threads pause. No line of them is left out, because a filter could hide a race."""
ORDERS = ("*AB", "*BA", "A*B", "B*A")


@cache
def traced_path(filename):
    path = filename.removeprefix(f"{dref_django.__path__[0]}/")
    return path if re.match(TRACED, path) else None


class Run:
    """One schedule: an order of priority, and a pause "THREAD:FILE:LINE:PASS" that lasts until all others wait."""

    def __init__(self, scenario, order, pause=None):
        self.order = order
        self.pause = pause
        self.choices = {}  # without a pause: the pauses that would let another thread run, by the state of all threads
        self._passes = Counter()
        self._progress = Counter()
        jitter.rng.random = random.Random(0).random
        numbers = itertools.count()  # `start()` iterates over a set, whose order would depend on addresses
        callbacks.Subscription.__hash__ = lambda each: vars(each).setdefault("number", next(numbers))
        self.steps = Steps()
        self.check = self.steps.check
        logging.root.handlers = [self.check]
        self._execute(*(part.split() for part in re.split("[:|]", scenario)))
        self.symptoms = sorted(self.check.symptoms)
        callbacks._registered.clear()
        backends.reset()
        event_loop._stop()
        scheduler.reset()
        lifecycle._start_anew()  # as in a forked child, so that no run depends on the ones before it

    def _execute(self, set_up, first, second):
        scheduler.order = ORDERS[0]
        for name in set_up:
            self._in_threads(set_up=partial(self._take, [name]))
        scheduler.order = self.order
        scheduler.tracer = self._trace_call
        self._in_threads(A=partial(self._take, first), B=partial(self._take, second))
        scheduler.tracer = None
        self._in_threads(checks=self._check_outcome)

    def _in_threads(self, **functions):
        threads = [scheduler.spawn(name, function) for name, function in functions.items()]
        self.check.require(scheduler.wait(lambda: all(has_ended() for has_ended in threads), seconds=30), "it hangs")
        scheduler.wait(seconds=10 * LATENCY)

    def _take(self, names):
        for name in names:
            began = scheduler.now
            if coroutine := getattr(self.steps, name)():
                asyncio.run(coroutine)
            may_wait = self.check.had_outage or name == "freeze"
            self.check.require(may_wait or scheduler.now - began < 0.2, f"{name} was only woken by a timeout")

    def _check_outcome(self):
        if self.steps.backend.is_cut:
            self.steps.reconnect()
        self.check.outcome("in the race")
        self.steps.remote_write()  # a race can also leave a watcher unsubscribed, or subscribed twice
        self.check.outcome("after the race")
        for _ in self.check.watches:
            self.steps.close()
        self.check.nothing_is_left()

    def _trace_call(self, frame, *_):
        if frame.f_code.co_filename == "<string>" and traced_path(frame.f_back.f_code.co_filename):
            self._trace(frame.f_back, "line", None)  # the call of a dataclass or named tuple interrupts that line
        return self._trace if traced_path(frame.f_code.co_filename) else None

    def _trace(self, frame, event, _):
        if event != "line":
            return
        self.check.at_each_line()
        if self.pause and f":{frame.f_lineno}:" not in self.pause:  # only to save time
            return
        runner = scheduler.current
        place = f"{runner.name}:{traced_path(frame.f_code.co_filename)}:{frame.f_lineno}"
        self._passes[place] += 1
        here = f"{place}:{self._passes[place]}"
        if here == self.pause:
            runner.is_paused = True
            scheduler.wait(lambda: True)
        elif self.pause is None:
            self._progress[runner.name] += 1
            others = [other for other in scheduler.runners if other not in (runner, scheduler.main)]
            if any(other.is_ready() for other in others):
                # Two orders give the same schedule if all threads have come equally far, and rank the same.
                groups = {runner.name, *(other.group for other in others)}
                ranking = tuple(group for group in self.order if group in groups)
                self.choices[here, frozenset(self._progress.items()), ranking] = self.order, here


def all_runs(scenario):
    choices = {}
    for order in ORDERS:
        run = Run(scenario, order)
        choices = run.choices | choices
        yield run
    for order, pause in choices.values():
        yield Run(scenario, order, pause)


def report(scenario, runs, known=None):
    """Prints the faults of a scenario's runs. Returns whether it has no fault but the `known` one, and has that."""
    found = {}
    count = 0
    for run in runs:
        count += 1
        gc.collect()
        for symptom in run.symptoms:
            found.setdefault(symptom, []).append((run.order, run.pause))
    print(f"{scenario} ({count} schedules)", flush=True)
    is_listed_rightly = known is None or found.pop(known[0], None) is not None
    if known:
        print("  known:" if is_listed_rightly else "  FAILED: this known fault no longer occurs:", *known[1:])
    for symptom, schedules in found.items():
        order, pause = schedules[0]
        command = ["python", "-m", __package__, scenario, "--order", order] + ["--pause", pause] * bool(pause)
        print(f"  FAILED: {symptom}, in {len(schedules)} schedules. The first is:")
        print(f"    priority {' > '.join(order)} (* is any other thread); pause before THREAD:FILE:LINE:PASS {pause}")
        print(f"    repeat with: {shlex.join(command)}")
    return is_listed_rightly and not found


def main():
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}")
    parser.add_argument("chosen", nargs="*", metavar="TOPIC or SCENARIO", help=", ".join(SCENARIOS))
    parser.add_argument("--order", choices=ORDERS, help="run only one schedule, with this order of priority")
    parser.add_argument("--pause", metavar="THREAD:FILE:LINE:PASS", help="that schedule's pause")
    options = parser.parse_args()
    gc.disable()  # finalizers must run at the same moment in every run
    results = []
    for scenario in [each for chosen in options.chosen or SCENARIOS for each in SCENARIOS.get(chosen, [chosen])]:
        Run(scenario, ORDERS[0])  # the first run imports modules and fills caches, so its lines differ
        gc.collect()
        gc.freeze()  # so that the collection after each run is quick
        if options.order:
            logging.getLogger("dref_django").addHandler(logging.StreamHandler())  # shows tracebacks
            results.append(report(scenario, [Run(scenario, options.order, options.pause)]))
        else:
            results.append(report(scenario, all_runs(scenario), KNOWN_FAULTS.get(scenario)))
    return 0 if all(results) else 1
