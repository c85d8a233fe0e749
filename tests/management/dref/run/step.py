"""A step of a script under `dref run`, in a process group of its own, as under timeout(1).

It prints its process id, and then the name of each signal that asks it to stop. It ends at SIGUSR1.
"""

import os
import signal

HANDLED = {signal.SIGTERM, signal.SIGINT, signal.SIGUSR1}

os.setpgid(0, 0)
signal.pthread_sigmask(signal.SIG_BLOCK, HANDLED)
os.write(1, f"{os.getpid()}\n".encode())
while (received := signal.sigwait(HANDLED)) != signal.SIGUSR1:
    os.write(1, f"{signal.Signals(received).name}\n".encode())
