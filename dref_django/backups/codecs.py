"""Rejects values that the target of a restore or copy would read with a different codec than the one that wrote them.

They are not converted: stored bytes name neither their type nor their codec, and a command does not know every ref.
"""

from collections.abc import Iterable

from dref_django.backends import Backend
from dref_django.core.codecs import get_codec
from dref_django.core.commands import Data
from dref_django.core.names import HISTORY_SUFFIX
from dref_django.core.reserved import group_of
from dref_django.exceptions import InvalidValue
from dref_django.logs.internal import declaration_of
from dref_django.logs.log import known_log
from dref_django.logs.pages import CODECS, LogPage, entry_name, log_of, open_name
from dref_django.refs.catalog import label
from dref_django.refs.internal import codec_of

from .entries import TransferRefused, declaration


class CodecCheck:
    """Checks that the target of a restore or copy can decode the source's values. `codec` is the source's `CODEC`
    setting, and `using` is its alias."""

    def __init__(self, codec: str, using: str, target: Backend) -> None:
        self._codec, self._using, self._target = codec, using, target.params
        self.is_needed = _short_name(codec) != _short_name(target.params.codec)

    def check(self, name: str, data: Data | None) -> None:
        """Raises `TransferRefused` if the target might decode this value with the wrong codec. Integers, and refs that
        this process declares with their own `codec=`, always pass."""
        if not self.is_needed or not isinstance(data, bytes):
            return
        if not group_of(name).uses_codec or _is_history_of_integers(name, data):
            return
        aliases = self._target.alias, self._using
        if (log := log_of(name)) is None:
            ref = declaration(name.removesuffix(HISTORY_SUFFIX), *aliases)
            if ref is None or not codec_of(ref):
                raise self._refusal(repr(label(name)))
        elif _short_name(self._codec) not in CODECS.values() and _has_unnamed_codec(log, name, data):
            declared = (known_log(log, alias) for alias in aliases)
            if not any(each and declaration_of(each).codec for each in declared):
                raise self._refusal(f"The log {log!r}")

    def _refusal(self, what: str) -> TransferRefused:
        return TransferRefused(
            f"{what} was written with CODEC {self._codec!r}, and {self._target.setting} has CODEC "
            f"{self._target.codec!r}, which could not read it. Give the target the same CODEC."
        )


def _has_unnamed_codec(log: str, name: str, data: bytes) -> bool:
    """Whether the entry is a page of `log` in which some event does not say which codec wrote it. Also true for a
    damaged page. Events in msgpack or JSON do say so, and can be read under any `CODEC` setting."""
    if name != open_name(log) and not name.startswith(entry_name(log, "page:")):
        return False
    try:
        return any(codec not in CODECS for _, _, codec, _ in LogPage.of(log, data).records())
    except InvalidValue:
        return True


def _short_name(codec: str) -> str:
    """Returns the short name for a dotted path to one of our codecs. Imports nothing: the path may come from a file."""
    return codec.rpartition(".")[2].removesuffix("Codec").lower() if codec.startswith("dref_django.") else codec


def _is_history_of_integers(name: str, data: bytes) -> bool:
    records = get_codec("msgpack").decode(data) if name.endswith(HISTORY_SUFFIX) else None
    if not isinstance(records, list) or not all(isinstance(record, Iterable) for record in records):
        return False
    return not any(isinstance(part, bytes) for record in records for part in record)
