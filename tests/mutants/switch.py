"""Turns one planted bug on in all processes. Cell 0 has its number, and cell N says that bug N would have an effect."""

import mmap
import operator
from pathlib import Path

with Path(__file__).with_name("cells").open("r+b") as file:
    cells = memoryview(mmap.mmap(file.fileno(), 0)).cast("i")


def either(bug, right, wrong, matters=True):
    if matters and right is not wrong:
        cells[bug] = 1
    return wrong if cells[0] == bug else right


def condition(bug, value, constant):
    return either(bug, value, constant, bool(value) is not constant)


def boundary(bug, right, wrong, *operands):
    return condition(bug, getattr(operator, right)(*operands), getattr(operator, wrong)(*operands))


def extreme(bugs, function, *arguments, **options):
    result = function(*arguments, **options)
    for bug, argument in zip(bugs, arguments, strict=True):
        result = either(bug, result, argument, result != argument)
    return result
