"""What the Raft backend costs."""
