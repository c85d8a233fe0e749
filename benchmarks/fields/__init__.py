"""What model fields cost."""
