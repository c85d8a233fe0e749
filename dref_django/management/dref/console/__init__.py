"""What all subcommands share: arguments, output, signals and exit codes. Begin with `arguments.py`."""
