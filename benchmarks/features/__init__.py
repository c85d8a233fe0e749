"""What schedules, series, logs and rate limits cost."""
