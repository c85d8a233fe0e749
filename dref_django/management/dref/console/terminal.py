"""Escapes control characters in the output of subcommands, and reports progress when there is no output for long."""

import json
import logging
import re
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from copy import copy
from typing import Any, Final

from django.core.management.base import OutputWrapper
from django.core.management.color import Style

from dref_django.core import progress

SILENCE: Final = progress.INTERVAL
"""Seconds without output after which a command says that it is still working."""

_CONTROLS: Final = r"\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff"
"""Characters that move the cursor, change the writing direction or cannot be encoded, except tab and line feed."""
_IN_LINE: Final = re.compile(rf"[\t\n{_CONTROLS}]")
_IN_PARAGRAPH: Final = re.compile(rf"[{_CONTROLS}]")


class Printable(str):
    """A string that needs no more escaping: its line breaks and colour codes come from the command, not from data."""

    __slots__ = ()


def one_line(text: str) -> str:
    """Escapes control characters, including line breaks. It uses JSON's escapes, so JSON text keeps its meaning."""
    return _IN_LINE.sub(_escape, text)


def printable(text: str) -> Printable:
    """Escapes a message's control characters, except tabs and line feeds.

    Lines after the first are indented, so that none looks like a new message.
    """
    if isinstance(text, Printable):
        return text
    return Printable(re.sub(r"\n(?=[^\s])", "\n    ", _IN_PARAGRAPH.sub(_escape, text)))


def _escape(match: re.Match[str]) -> str:
    return "\\u007f" if match[0] == "\x7f" else json.dumps(match[0])[1:-1]


def printable_style(style: Style) -> Style:
    """Returns a copy of `style` that escapes the text before it adds colours."""

    def escaping(paint: Callable[[str], str]) -> Callable[[str], str]:
        return lambda text: Printable(paint(printable(text)))

    own = copy(style)
    vars(own).update({role: escaping(paint) for role, paint in vars(style).items()})
    return own


class Output(OutputWrapper):
    """A subcommand's `stdout` or `stderr`. It writes UTF-8, escapes controls, and notes its last output."""

    def __init__(self, out: OutputWrapper) -> None:
        super().__init__(out)  # type: ignore[arg-type]
        with suppress(AttributeError, OSError):  # not a file, or one that was read from
            out.reconfigure(encoding="utf-8", errors="backslashreplace")
        self._wrapped = out
        self._is_terminal = out.isatty()
        self.shown_at = time.monotonic()
        self.is_busy = False
        """Whether a pager holds up a write, or a question waits for its answer."""
        self.done: Callable[[], str] | None = None
        """Returns the command's progress so far, such as "1,200 moved"."""

    def write(self, msg: str = "", style_func: Any = None, ending: str | None = None) -> None:  # type: ignore[override]
        text: str = printable(msg) if style_func is None else style_func(printable(msg))
        self.is_busy = True
        self._wrapped.write(text, style_func and str, ending)
        self.is_busy = ending == "" and not msg.endswith("\n")
        if self._is_terminal:
            self.shown_at = time.monotonic()


def show_count(stderr: OutputWrapper, done: Callable[[], str]) -> None:
    """Adds the result of `done()`, such as "1,200 moved", to the progress lines that a long, silent command prints."""
    if isinstance(stderr, Output):
        stderr.done = done


@contextmanager
def reporting_silence(stdout: Output, stderr: Output) -> Iterator[None]:
    """Prints "Still working" to `stderr` whenever the terminal has shown nothing new for `SILENCE` seconds."""
    began, ended = time.monotonic(), threading.Event()

    def report() -> None:
        while not ended.wait(SILENCE / 8):
            now = time.monotonic()
            if now - max(stdout.shown_at, stderr.shown_at) >= SILENCE and not (stdout.is_busy or stderr.is_busy):
                done = "" if stderr.done is None else f", {stderr.done()}"
                stderr.write(f"Still working after {now - began:.0f} s{done} ...", str)

    thread = threading.Thread(target=report, name="dref-progress", daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join(SILENCE)


def show_log(verbosity: int) -> None:
    """Prints our log lines from INFO up, unless `verbosity` is 0 or the project has a log handler for them.

    Without a handler, Python would print only warnings.
    """
    logger = logging.getLogger("dref_django")
    if verbosity and not logger.hasHandlers():
        handler = logging.StreamHandler()
        handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s"))
        logger.addHandler(handler)
        logger.setLevel(logger.level or logging.INFO)
