"""The subcommands of `manage.py dref`, one file per subject. Begin with `../commands/dref.py`, which lists them."""
