"""Django loads each module here as a tag library. So there is only `dref.py`, and the tags are in `../tags/`."""
