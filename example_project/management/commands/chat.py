"""`python -m django chat`: the chat of the cluster's page, in a terminal."""

import re
import sys
import threading
from collections.abc import Iterable
from contextlib import closing, suppress
from typing import Any

from django.core.management.base import BaseCommand
from django.utils import timezone

from dref_django import DRefError, Event
from example_project.refs import MESSAGE_SIZE, MESSAGES, Message, chat


class Command(BaseCommand):
    help = "Exchanges messages with the other terminals and the cluster's page. Ctrl-D leaves."

    def handle(self, *args: Any, **options: Any) -> None:
        with suppress(EOFError, KeyboardInterrupt), closing(chat.follow(last=MESSAGES)) as events:
            name = input("Your name: ").strip()[:MESSAGE_SIZE] or "Guest"
            threading.Thread(target=self.show, args=[events]).start()
            for line in sys.stdin:
                if text := line.strip()[:MESSAGE_SIZE]:
                    self.send(Message(name, text, f"{timezone.now():%H:%M}"))

    def send(self, message: Message) -> None:
        try:
            chat.append(message)
        except DRefError as error:
            self.stderr.write(f"The message may not have been sent: {error}")

    def show(self, events: Iterable[Event[Message]]) -> None:
        for event in events:
            try:
                line = f"{event.value.at} {event.value.by}: {event.value.text}"
            except DRefError as error:  # a gap, or an event that is not a message
                line = str(error)
            # Visitors write these lines, and a terminal would obey their control characters.
            self.stdout.write(re.sub(r"[\x00-\x1f\x7f-\x9f]", " ", line))
            self.stdout.flush()
