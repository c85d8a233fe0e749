"""The logs that one page follows: asks the policy about them, and sends their events from the page's position."""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final, NamedTuple

from dref_django.backends.named import checked_name
from dref_django.core.concurrency.backoff import RETRY, Backoff
from dref_django.exceptions import DRefError, InvalidName, InvalidValue
from dref_django.live import policy as policies
from dref_django.live.access import denials, tickets
from dref_django.live.access.sync_calls import in_thread
from dref_django.live.delivery.fanout import Fanout
from dref_django.live.delivery.log_feed import LogFeed, Piece, StartingPoint
from dref_django.live.delivery.outbox import Outbox
from dref_django.live.policy import FOLLOW, EitherPolicy
from dref_django.live.protocol import wire
from dref_django.live.settings import Limits
from dref_django.logs.catalog import declaring_alias, log_for
from dref_django.logs.events import position_in
from dref_django.logs.internal import declaration_of
from dref_django.logs.log import Log, known_log

from .watches import Watches

LONGEST_PIECE: Final = 64 * 1024
"""The most characters in a message's events, unless it has only one. A quarter of the window applies if less."""
LONGEST_PAUSE: Final = 5.0
"""The longest pause, in seconds, between two attempts to read a log."""


class _Followed(NamedTuple):
    name: str
    task: asyncio.Task[None]


class _Refusal(NamedTuple):
    code: str
    text: str
    """The message for the page."""
    why: str
    """The message for the server's log."""


class FollowedLogs:
    """Sends one live page the events of the logs that it follows. Use it on the page's event loop.

    The page chooses a key for each subscription, so it may follow one log from several positions. `reply` queues an
    answer, and `spawn` starts a task that ends with the connection. `route_problem` is logged with a denial.
    """

    def __init__(
        self,
        alias: str,
        limits: Limits,
        policy: EitherPolicy,
        outbox: Outbox,
        watches: Watches,
        reply: Callable[[str], None],
        spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
        route_problem: str = "",
    ) -> None:
        self._alias, self._limits, self._policy = alias, limits, policy
        self._outbox, self._watches, self._reply, self._spawn = outbox, watches, reply, spawn
        self._route_problem = route_problem
        self._followed: dict[str, _Followed] = {}
        self._is_ended = False

    def __len__(self) -> int:
        return len(self._followed)

    async def begin(self, user: Any, wanted: Mapping[str, wire.Follow], request: wire.RequestId, room: int) -> int:
        """Starts following the `wanted` logs that are allowed, and rejects the rest. Returns how many were started.

        `room` is the number of subscriptions that the page has left.
        """
        fresh = {key: each for key, each in wanted.items() if key not in self._followed}
        refused: dict[str, _Refusal] = {}
        for key in list(fresh)[max(min(room, self._limits.max_logs - len(self)), 0) :]:
            text = f"a page may follow at most {self._limits.max_logs} logs (MAX_LOGS), within MAX_SUBSCRIPTIONS"
            refused[key] = _Refusal("too-many", text, text)
        for key in fresh.keys() - refused.keys():
            try:
                checked_name("log", fresh[key].name)
            except InvalidName as error:
                refused[key] = _Refusal("invalid-name", str(error), str(error))
        refused |= await self._denied(user, {key: each.name for key, each in fresh.items() if key not in refused})
        found = {key: await self._find(each) for key, each in fresh.items() if key not in refused}
        if self._is_ended:
            return 0
        for key, each in found.items():
            if isinstance(each, _Refusal):
                refused[key] = each
                continue
            log, place = each
            fanout = self._watches.fanout("" if log.using == self._alias else log.using)  # tells of a lost backend
            self._followed[key] = _Followed(log.name, self._spawn(self._send(key, log, place, fanout)))
        self._refuse(refused, {key: each.name for key, each in fresh.items()}, request)
        self._reply(wire.answer("following", request, logs=[key for key in wanted if key in self._followed]))
        return len(fresh) - len(refused)

    def drop(self, keys: Iterable[str]) -> list[str]:
        """Stops following the logs with these keys, and returns those it followed. Nothing more is sent for them."""
        dropped = [key for key in keys if key in self._followed]
        for key in dropped:
            self._followed.pop(key).task.cancel()
        return dropped

    def end(self) -> None:
        self._is_ended = True
        self.drop(list(self._followed))

    async def change_user(self, user: Any) -> None:
        names = {key: followed.name for key, followed in self._followed.items()}
        denied = await self._denied(user, names)
        self._refuse({key: denied[key] for key in self.drop(denied)}, names)

    async def _denied(self, user: Any, names: Mapping[str, str]) -> dict[str, _Refusal]:
        may = await policies.allowed(self._policy.allows_log, user, set(names.values()), FOLLOW)
        why = denials.log_denial(self._policy, user, self._route_problem)
        denial = _Refusal("forbidden", "you may not follow this log", why)
        return {key: denial for key, name in names.items() if name not in may}

    async def _find(self, wanted: wire.Follow) -> tuple[Log[Any], StartingPoint] | _Refusal:
        name, after, last, ticket = wanted
        try:
            place = StartingPoint(None, last) if after is None else StartingPoint(position_in(name, after))
        except ValueError as error:
            return _Refusal("invalid-position", str(error), str(error))
        if ticket:
            try:
                return await in_thread(tickets.redeem_for_log, name, ticket, self._alias), place
            except Exception as error:  # an import may raise anything
                return _Refusal("invalid-ticket", "load the page again", tickets.problem_of(error))
        if known_log(name, self._alias) is None and (alias := declaring_alias(name)):
            why = f"the log is on the backend {alias!r}, so follow() needs the ticket of {{% dref_ticket %}}"
            return _Refusal("invalid-ticket", "this log needs a ticket", why)
        return log_for(name, self._alias), place

    def _refuse(
        self, refused: Mapping[str, _Refusal], names: Mapping[str, str], request: wire.RequestId = None
    ) -> None:
        keys_of: defaultdict[_Refusal, list[str]] = defaultdict(list)
        for key, refusal in refused.items():
            keys_of[refusal].append(key)
        for (code, text, why), keys in keys_of.items():
            self._watches.own.refusals.add(sorted({names[key] for key in keys}), why)
            self._reply(wire.error(code, text, request, logs=keys))

    async def _send(self, key: str, log: Log[Any], place: StartingPoint, fanout: Fanout) -> None:
        """Sends a log's events to the page, one batch at a time, so that a slow page needs no extra memory."""
        is_told_current = False
        with _feed_of(log, fanout, min(self._limits.window // 4, LONGEST_PIECE)) as feed:
            while not feed.is_ended:
                try:
                    piece = await feed.read(place)
                except DRefError as error:
                    piece, is_told_current = await self._read_again(key, log, feed, place, error), False
                if piece.events or not is_told_current:
                    message = wire.events(key, str(piece.next.after), piece.events, current=piece.is_at_end)
                    await self._outbox.deliver(message)
                place, is_told_current = piece.next, piece.is_at_end
                if piece.is_at_end and not feed.is_ended:
                    await piece.changed.wait()
        self._outbox.end()

    async def _read_again(
        self, key: str, log: Log[Any], feed: LogFeed, place: StartingPoint, error: DRefError
    ) -> Piece:
        """Tells the page that the log cannot be read, and tries until it can."""
        code = "invalid-value" if isinstance(error, InvalidValue) else "back-end"
        self._watches.own.refusals.add([log.name], f"the log cannot be read now: {error}")
        await self._outbox.deliver(wire.error(code, "the log cannot be read now; the server will retry", logs=[key]))
        backoff = Backoff(RETRY / 4, LONGEST_PAUSE)
        while True:
            await asyncio.sleep(backoff.next())
            try:
                return await feed.read(place)
            except DRefError:
                if feed.is_ended:
                    self._outbox.end()


_feeds: Final[dict[tuple[Fanout, str, str], LogFeed]] = {}


@contextmanager
def _feed_of(log: Log[Any], fanout: Fanout, most_characters: int) -> Iterator[LogFeed]:
    """Yields a shared `LogFeed`, which reads the log's events for live pages. The last page to leave closes it.

    Pages share a feed if they have the same backend and event loop, and the same declaration of the log.
    """
    key = fanout, log.name, repr(declaration_of(log))
    if key not in _feeds or _feeds[key].is_ended:
        _feeds[key] = LogFeed(log, most_characters)
    feed = _feeds[key]
    feed.pages += 1
    try:
        yield feed
    finally:
        feed.pages -= 1
        if not feed.pages:
            feed.close()
            if _feeds.get(key) is feed:
                del _feeds[key]
