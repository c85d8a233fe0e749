"""What the benchmarks share: real servers, a configured Django, fair comparisons, and tables."""

from .measuring import COSTS, Cost, call_costs, compare, cost, costs, function_calls, in_turns, rates
from .processes import ROOT, family_time, resident, start
from .servers import Servers, configure, set_up
from .tables import percentiles, table

__all__ = [
    "COSTS",
    "ROOT",
    "Cost",
    "Servers",
    "call_costs",
    "compare",
    "configure",
    "cost",
    "costs",
    "family_time",
    "function_calls",
    "in_turns",
    "percentiles",
    "rates",
    "resident",
    "set_up",
    "start",
    "table",
]
