"""Exit codes of `manage.py dref`. Codes 69 to 76 are in the range of BSD's sysexits.h, which few commands use."""

from typing import Final

OK: Final = 0
NO: Final = 1
"""A negative result: nothing is stored, nobody leads, the value was changed meanwhile, or the set-up has a problem."""
USAGE: Final = 2
"""The arguments make no sense, or the value does not fit the ref."""
UNAVAILABLE: Final = 69
"""The backend cannot be reached, or a `DRefError` has no other code. Earlier steps of the command may have applied."""
OUTCOME_UNKNOWN: Final = 70
"""The change may or may not have been applied: check before you repeat it."""
BUSY: Final = 75
"""The lock was not free, or the election not won, in time."""
LOST: Final = 76
"""`run`: the command was terminated because the lease was lost, or `--at-most` was reached."""
NOT_FOUND: Final = 127
"""`run`: there is no such command; as in a shell."""
NOT_EXECUTABLE: Final = 126
