"""`manage.py dref run`. `command.py` takes the lease, `child.py` starts the program, `watchdog.py` ends it in time."""
