import textwrap

import pytest

from tests.support.children import Child
from tests.support.kinds import installed, make

IMPORTS = """
import contextlib, logging, os, threading
from tests.faults.shortages.shortage import limited, no_descriptors
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import no_threads, wait_until

def on_log(emit, name="dref_django"):
    handler = logging.Handler()
    handler.emit = emit
    logging.getLogger(name).addHandler(handler)
"""


@pytest.fixture
def exit_code(request):
    """Runs a program in a child, on a backend of this kind."""

    def run(program, kind="memory", **params):
        with installed(make(kind, request, **params)) as backend:
            with Child(IMPORTS + textwrap.dedent(program), backend) as child:
                return child.ends()

    return run
