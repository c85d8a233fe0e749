"""The package of `manage.py dref`. Django finds the command in `commands/`; its subcommands are in `dref/`."""
