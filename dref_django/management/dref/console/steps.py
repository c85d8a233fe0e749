"""The base class of subcommands that can fail after a part of their work."""

from django.core.management.base import BaseCommand


class MultiStepCommand(BaseCommand):
    done = ""
    """Sentences that say what has been changed so far. If a later step fails, the error message begins with them."""
