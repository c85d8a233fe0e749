"""Named consumers of a log: one host at a time calls a function for each event, and stores how far it has come."""
