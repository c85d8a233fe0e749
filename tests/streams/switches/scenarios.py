"""The scenarios by topic, and the faults that are known to occur in them.

A scenario reads "set-up: thread A | thread B". Each word is a method of `Steps`. After the set-up has settled, the two
threads race with each other and with the background threads, and `checks.py` judges the result. To add one, add a line.
"""

SCENARIOS = {
    "peek": [
        ": peek | increment apeek",
        "slow_replies: peek | wait increment wait increment peek",
        "slow_notices: peek | increment increment",
        "slow_replies slow_notices: iterate wait increment | wait increment",
        "peek: get peek | remote_write peek",
        "peek freeze: peek | increment peek",
        "slow_notices peek freeze: peek | increment",
    ],
    "writes": [
        "peek: increment peek | increment peek",
        "increment peek: delete | increment",
        "slow_notices peek: increment peek | increment peek",
        "slow_notices peek: remote_write | wait increment peek",
        "slow_notices peek: heartbeat | increment peek",
        "slow_replies increment peek on_change: heartbeat | increment peek",
    ],
    "eviction": [
        "peek peek_other: peek_other | increment peek",
        "peek peek_other: peek_other peek | remote_write",
        "peek on_change peek_other: peek_other | close increment peek",
        "show_row remote_write: remote_write | increment show_row",
        "slow_notices show_row remote_write: remote_write | wait increment",
        "show_row remote_write remote_write: increment show_row | increment show_row",
    ],
    "reconnects": [
        "peek: cut reconnect | increment peek",
        ": peek | cut reconnect remote_write",
        "slow_replies peek on_change cut remote_write: reconnect | increment peek",
        "outage: peek | reconnect increment",
        "outage: on_change | reconnect remote_write",
        "increment iterate_prefix cut remote_write: reconnect | increment",
        "outage iterate: reconnect | close",
    ],
    "streams": [
        ": stream | increment",
        "slow_notices peek: increment stream | remote_write",
        "iterate: increment | remote_write",
        "iterate: close | increment",
        ": iterate | close",
        "iterate_small_buffer: increment increment | remote_write",
        "stream: close | stream remote_write",
        "increment: iterate_prefix | close",
        "iterate_prefix: close | peek remote_write",
    ],
    "callbacks": [
        ": on_change | increment",
        "peek: on_change | remote_write remote_write",
        ": on_change_at_import | increment",
        "on_change_at_import: increment | close",
        "on_change_at_import: increment | on_change",
        "on_change: increment increment | remote_write",
        "on_change: close | increment increment",
        "slow_replies on_change: close | on_change remote_write",
        "increment on_change unordered_notices: increment | remote_write",
    ],
    "dref_changed": [
        ": connect | connect",
        "peek connect: close | connect",
        "connect: increment | remote_write",
        "increment connect unordered_notices: increment | remote_write",
        "connect_to_all: connect | increment",
        "connect_to_all connect: close | increment",
        "connect: connect_to_all | increment",
    ],
    "rows": [
        ": show_row | show_sibling increment",
        "show_sibling: peek_other | increment show_row",
        "show_sibling: cut reconnect | increment show_row",
        "show_list: increment show_list | increment show_list",
        ": show_list | increment show_list",
        "show_list peek_other increment: peek_other | show_list",
    ],
}

# By scenario: the fault's symptom, its description, and why it stays. The sweep fails if it no longer occurs.
KNOWN_FAULTS = {
    "roll_out switch_off check_flag: check_flag | exclude_user": (
        "a flag gave another answer",
        "One check combines the old rules with the new override, and is on for an excluded user.",
        "A fix would cost each check of a running rollout one more read.",
    ),
    "switch_on check_flag: check_flag | roll_out": (
        "a flag gave another answer",
        "One check of a flag that is on returns False while its first rollout starts.",
        "A fix would slow each check of a flag that is off.",
    ),
    "slow_notices: peek | increment stream": (
        "a new stream missed a write of this process",
        "During another thread's first peek(), a new stream can begin with the value from before its thread's write.",
        "The right value follows at once. Waiting for the first read would delay close() in an outage.",
    ),
    ": count_and_show | increment": (
        "a counted row missed a write of this process",
        "A row shows the result of its own increment, although another thread's came later.",
        "The increments are simultaneous, and the row keeps its result for only a second.",
    ),
    "increment show_new_list: show_new_list | increment outage show_new_list": (
        "a new list missed a write of this process",
        "A list's slow read replaces a newer last known value, which an outage then shows.",
        "In an outage, a value that is not watched may be of any age.",
    ),
    "increment: iterate_prefix | increment": (
        "the near cache is behind a write of this process",
        "peek() can miss a write that is made while the scan of a watched prefix first reads that name.",
        "It lasts only until the write's notification arrives, which is already under way.",
    ),
    "connect_to_all: aconnect | increment": (
        "a receiver got a change twice in the race",
        "Beside a receiver without a sender, a change that arrives during connect() can come twice.",
        "A filter by version would drop changes after an outage, and leak one receiver's language into another.",
    ),
}
SCENARIOS["known_faults"] = list(KNOWN_FAULTS)
