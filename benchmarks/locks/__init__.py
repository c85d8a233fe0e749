"""What locks cost."""
