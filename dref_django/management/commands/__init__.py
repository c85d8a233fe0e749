"""The management command `dref`. Django lists each module here as a command, so the subcommands are in `../dref/`."""
