"""The tag library `dref`. Its tags are in `../tags/`, because Django loads each module here as a tag library."""
