"""What the workers write down, and what must be true of it."""

import json
import os
from collections import Counter as Tally
from collections import defaultdict
from pathlib import Path
from typing import Final

JOURNAL: Final = "DREF_SOAK_JOURNAL"
"""The variable that says where a worker writes it."""


class Journal:
    """Each line is one system call: written whole or not at all, whatever strikes or kills."""

    def __init__(self) -> None:
        self._file = os.open(os.environ[JOURNAL], os.O_WRONLY | os.O_CREAT | os.O_APPEND)

    def note(self, *words: object) -> None:
        os.write(self._file, (json.dumps(words) + "\n").encode())


class Record:
    """What was written down about the locks and counters of one backend."""

    def __init__(self, journal: Path) -> None:
        self.journal = journal
        self._counted: Tally[tuple[str, str]] = Tally()
        self._tokens: Tally[str] = Tally()

    def check(self, totals: dict[str, int]) -> Tally[str]:
        """Compares what is new in the journal with what the counters hold."""
        held: defaultdict[str, list[tuple[float, float, int]]] = defaultdict(list)
        for line in self.journal.read_text().splitlines():
            what, name, *more = json.loads(line)
            assert what != "broken", f"a task failed with {name}"
            self._counted[what, name] += 1
            if what == "held":
                token, entered, proven = more
                held[name].append((entered, proven, token))
        os.truncate(self.journal, 0)
        for name, periods in held.items():
            until = 0.0
            for entered, proven, token in sorted(periods):
                assert entered >= until, f"{name} had two holders for {until - entered:.3f} s, the later with {token}"
                assert token > self._tokens[name], f"{name}: token {token} came after {self._tokens[name]}"
                until, self._tokens[name] = proven, token
        for name, total in totals.items():
            acknowledged, begun = self._counted["acknowledged", name], self._counted["begun", name]
            assert acknowledged <= total <= begun, f"{name} is {total}; {acknowledged} acknowledged, {begun} begun"
        return Tally(grants=sum(map(len, held.values())))
