"""Random numbers for jitter. They differ in each forked process and ignore the project's `random.seed()`."""

import random
from typing import Final

rng: Final = random.SystemRandom()
