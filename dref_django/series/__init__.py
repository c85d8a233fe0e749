"""Statistics with a past: values summed up per minute, hour or any other step, and kept for a time."""
