"""Django lists each module here as a command. So there is only `dref.py`, and its parts are in `../dref/`."""
