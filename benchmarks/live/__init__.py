"""What live pages cost."""
