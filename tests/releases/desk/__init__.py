"""The small sites that `compare.py` runs on two releases. They use only what the older one offers."""
