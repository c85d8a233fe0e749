"""Turns one planted bug on in all processes. Cell 0 has its number, and cell N says that bug N would have an effect."""

import mmap
import operator
import os

cells = memoryview(mmap.mmap(os.open(f"{__file__}.cells", os.O_RDWR), 0)).cast("i")


def either(bug, right, wrong, matters=True):
    if matters and right is not wrong:
        cells[bug] = 1
    return wrong if cells[0] == bug else right


def condition(bug, value, constant):
    return either(bug, value, constant, bool(value) is not constant)


def boundary(bug, right, wrong, *operands):
    return condition(bug, getattr(operator, right)(*operands), getattr(operator, wrong)(*operands))


def extreme(bugs, function, *arguments, **options):  # each argument is a list, because it may have been starred
    result = function((each for argument in arguments for each in argument), **options)
    for bug, argument in zip(bugs, (function(each, default=result, **options) for each in arguments), strict=True):
        result = either(bug, result, argument, result != argument)
    return result
