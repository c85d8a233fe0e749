"""An altered backup is restored, or is refused before anything changes, even if its checksum is valid."""

import hashlib
import math

import msgpack
from django.core.management import CommandError, call_command
from hypothesis import example, given

from dref_django import InvalidValue, backends
from dref_django.core.commands import Write
from dref_django.core.names import HISTORY_SUFFIX
from dref_django.logs.pages import LogPage, open_name
from dref_django.management.dref.backups import RestoreCommand
from dref_django.testing import isolate
from tests.backups.conftest import stored
from tests.support.near_valid import altered_bytes, altered_data, many_examples

HEADER = {"time": 1, "alias": "default", "codec": "msgpack", "one_moment": True, "stores": [7], "tally": 1}
FOOTER = {"entries": 2, "highest": 1, "versions": bytes(16)}
COUNTER = ["a", 41, 2**52]
WITH_LOG = [HEADER, COUNTER, [open_name("orders"), LogPage("orders").stored(), None], FOOTER]
# A history is parsed only if the file's codec is not the target's.
WITH_HISTORY = [HEADER | {"codec": "json"}, COUNTER, ["a" + HISTORY_SUFFIX, msgpack.packb([[1, 41]]), None], FOOTER]


def file_of(records):
    if not isinstance(records, list):
        records = [records]
    body = b"dref_django backup 1\n"
    body += b"".join(msgpack.packb(record, unicode_errors="surrogateescape") for record in records)
    return body + hashlib.sha256(body).digest()


def is_accepted(*arguments):
    try:
        call_command(RestoreCommand(), *arguments)  # not "dref", which builds the parsers of all its subcommands
    except CommandError, InvalidValue:
        return False
    return True


@many_examples
@given(content=altered_data(WITH_LOG, WITH_HISTORY).map(file_of) | altered_bytes(file_of(WITH_LOG)))
@example(content=file_of([HEADER | {"time": 2**62}, *WITH_LOG[1:]]))
@example(content=file_of([HEADER | {"tally": math.inf}, *WITH_LOG[1:]]))
@example(content=file_of([*WITH_HISTORY[:2], ["a" + HISTORY_SUFFIX, msgpack.packb([1]), None], FOOTER]))
def test_any_file_is_restored_or_changes_nothing(file, content):
    file.write_bytes(content)
    with isolate():
        backend = backends.get_backend()
        backend.execute([Write("earlier", 1)])
        is_intact = is_accepted(file, "--check")
        assert is_accepted(file, "--replace", "--wait=0", "--ignore-clock") == is_intact
        assert (stored(backend) != {"earlier": 1}) == is_intact
