"""Commits a policy's database writes during a repeated handshake, or else reports that its answer must not count.

Such a handshake is rolled back if the middleware may have replaced a credential that the client will never get. But a
policy may allow a vote because it has just recorded it. So the policy's writes are committed, unless that would also
commit a write of the middleware. Only the default database is concerned, because the others have no such transaction.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any, Final

from django.db import DatabaseError, connection, transaction

_QUOTES_AND_COMMENTS: Final = re.compile(r"""'[^']*'|"[^"]*"|`[^`]*`|--[^\n]*|/\*.*?\*/""", re.DOTALL)
_READ: Final = re.compile(r"[\s(]*(SELECT|WITH|SET|RESET|SHOW|SAVEPOINT|RELEASE|ROLLBACK)\b")
_CHANGE: Final = re.compile(r"\b(INSERT|DELETE|MERGE)\b|(?<!FOR )(?<!KEY )\bUPDATE\b")
_FUNCTION: Final = re.compile(r"\s*SELECT\s+(\*\s+FROM\s+|(?!.*\bFROM\b))(?!SET_CONFIG|CURRENT_)[\w.]+\(", re.DOTALL)


def may_write(sql: object) -> bool:
    """Whether `sql` may change data, judging by its text. Unknown kinds of statement count as writes.

    So does a plain function call such as `SELECT cast_vote(7)`, but not a call within a query of a table.
    """
    text = _QUOTES_AND_COMMENTS.sub("_", str(sql)).upper().lstrip("_ \n")
    return not _READ.match(text) or bool(_CHANGE.search(text) or _FUNCTION.match(text))


class PolicyWrites:
    """Tracks whether SQL writes come from the policy or from middleware, so that the policy's can survive a rollback.

    It covers the default database during one run of `MIDDLEWARE`. Use it only on the thread of that run.
    """

    def __init__(self) -> None:
        self.lost: set[int] = set()
        """The indexes of the policy calls whose writes are not committed. It is final once the handshake has ended."""
        self._is_policy_running = False
        self._has_middleware_written = False
        self._has_call_written = False
        self._has_call_failed = False
        self._commit_hooks: list[Callable[[], None]] = []
        self._depth = 0
        self._savepoint = ExitStack()

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Records the SQL writes made in the `with` block. Put it around the middleware, inside the transaction."""
        self._depth = len(connection.atomic_blocks)
        with connection.execute_wrapper(self._note), self._savepoint:
            yield

    def answers_to(self, calls: Sequence[Callable[[], Any]]) -> list[Any]:
        """Calls each of the policy's functions in `calls`, and returns their answers.

        It records in `lost` which calls have made SQL writes that are not committed yet. Call it from the view that the
        middleware wraps. Each call must return its exception instead of raising it.
        """
        if not connection.in_atomic_block or connection.needs_rollback:
            return [call() for call in calls]
        answers: list[Any] = []
        self._is_policy_running = True
        while len(answers) < len(calls):
            self._call_until_write(calls, answers)
        self._is_policy_running = False
        # Behind a savepoint, the middleware's later writes can be rolled back alone. Its own `atomic()` would end it.
        is_in_own_block = len(connection.atomic_blocks) == self._depth
        if self.lost and is_in_own_block and not self._has_middleware_written:
            self._savepoint.enter_context(transaction.atomic())
        return answers

    def roll_back_middleware(self) -> None:
        """Rolls back what `MIDDLEWARE` has written to the default database for a websocket or event stream.

        The policy's writes are rolled back too, unless they can be committed alone. Call it inside `with watching()`.
        """
        if self._has_middleware_written or not self.lost:
            transaction.set_rollback(True)

    def confirm_in_test_case(self) -> None:
        """Runs the commit hooks that mark a policy's SQL writes as saved, for a `TestCase`, which never commits.

        There, a write counts as saved if it has not been rolled back.
        """
        if connection.in_atomic_block and not connection.needs_rollback:
            for _, hook, _ in connection.run_on_commit:
                if hook in self._commit_hooks:
                    hook()

    def _call_until_write(self, calls: Sequence[Callable[[], Any]], answers: list[Any]) -> None:
        """Runs the unanswered policy `calls` in one savepoint, until one writes to the database or a query fails.

        With the savepoint, a call that catches an `IntegrityError` breaks nothing outside itself.
        """
        self._has_call_written = self._has_call_failed = False
        answered = len(answers)
        try:
            with transaction.atomic():
                for call in calls[answered:]:
                    answers.append(call())
                    if self._has_call_written:
                        self._expect_commit(len(answers) - 1)
                    if self._has_call_written or self._has_call_failed:
                        break
        except DatabaseError:
            # After a failure of raw SQL, PostgreSQL refuses to release the savepoint. Django has rolled back to it.
            if len(answers) == answered or connection.needs_rollback:
                raise

    def _expect_commit(self, index: int) -> None:
        self.lost.add(index)
        hook = partial(self.lost.discard, index)
        self._commit_hooks.append(hook)
        transaction.on_commit(hook)

    def _note(self, execute: Callable[..., Any], sql: object, *args: Any) -> Any:
        try:
            result = execute(sql, *args)
        except DatabaseError:
            self._has_call_failed = True
            raise
        if may_write(sql):
            if self._is_policy_running:
                self._has_call_written = True
            else:
                self._has_middleware_written = True
        return result
