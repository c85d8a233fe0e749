"""A seeded trial of one busy host: while workers write and hold locks, processes start, fork, exit and are killed."""
