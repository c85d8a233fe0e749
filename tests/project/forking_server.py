"""A process that forks one child after the other, each for the given seconds. Its memory makes each fork slow."""

import os
import sys
import time

if __name__ == "__main__":
    memory = b"x" * 100_000_000
    while True:
        print("forking", flush=True)
        if os.fork() == 0:
            time.sleep(float(sys.argv[1]))
            os._exit(0)
        os.wait()
