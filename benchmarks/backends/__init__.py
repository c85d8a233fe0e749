"""What the Redis and PostgreSQL backends cost."""
