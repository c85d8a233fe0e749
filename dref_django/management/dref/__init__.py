"""The subcommands of `manage.py dref`, written as Django commands; `commands/dref.py` lists them."""
