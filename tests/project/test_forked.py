"""`tests.support.forked`: its processes behave as new interpreters do."""

import os
import signal
import subprocess
import sys

import pytest

from tests.support.forked import STRICT, Python, module
from tests.support.patience import PATIENCE

PROGRAMS = {
    "exit hooks after threads": (
        "import atexit, threading, time\n"
        "atexit.register(print, 'hook')\n"
        "threading.Thread(target=lambda: (time.sleep(0.05), print('thread'))).start()"
    ),
    "exit code": "import sys\nsys.exit(7)",
    "exit message": "import sys\nsys.exit('because')",
    "error": "1 / 0",
    "warning": "import warnings\nwarnings.warn('old', DeprecationWarning)",
    "interrupted": "import os, signal\nos.kill(os.getpid(), signal.SIGINT)",
    "killed": "import os, signal\nos.kill(os.getpid(), signal.SIGKILL)",
    "no exit hooks": "import atexit, os\natexit.register(print, 'hook')\nos._exit(3)",
    "input and environment": (
        "import os, sys\n"
        "os.environ.pop('__CF_USER_TEXT_ENCODING', None)\n"  # macOS adds it when a program starts
        "print(sys.stdin.read(), dict(os.environ), sys.argv, __name__)"
    ),
    "open files": "import os\nprint(len(os.listdir('/dev/fd')))",
    "classes of its own": "import pickle\nclass Own: ...\nprint(type(pickle.loads(pickle.dumps(Own()))))",
}


@pytest.mark.parametrize("program", PROGRAMS.values(), ids=PROGRAMS)
def test_process_behaves_as_a_new_interpreter(program: str) -> None:
    environment = {"LC_ALL": "C.UTF-8", "OWN": "1"}  # with LANG, Python may add LC_CTYPE
    command = [sys.executable, *STRICT, "-c", program]
    new = subprocess.run(
        command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )
    with Python(program, env=environment, errors=True) as forked:
        out, err = forked.communicate(30)
    assert (forked.returncode, out, err.splitlines()[-1:]) == (new.returncode, new.stdout, new.stderr.splitlines()[-1:])


def test_module_gets_its_arguments() -> None:
    with Python(module("calendar", "1999", "12"), env=os.environ) as process:
        out, _ = process.communicate(30)
    assert "December 1999" in out


def test_running_process_has_no_exit_code_and_can_be_ended() -> None:
    with Python("input()", env=os.environ, start_new_session=True) as process:
        assert process.poll() is None
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(0.01)
        assert os.getpgid(process.pid) == process.pid
        process.terminate()
        assert process.wait(PATIENCE) == -signal.SIGTERM
        process.kill()  # does nothing any more
