"""A provider for the Python SDK of OpenFeature, so that code written for that standard can use this project's flags.

    api.set_provider(DRefProvider())
    client = api.get_client()
    if client.get_boolean_value("new-checkout", False, context_of(request)): ...

Needs `openfeature-sdk` (`pip install dref-django[openfeature]`).
"""

from __future__ import annotations

import threading
from collections.abc import Mapping, Sequence
from typing import Any, Final, TypeVar, cast

from openfeature.evaluation_context import EvaluationContext
from openfeature.event import ProviderEventDetails
from openfeature.exception import ErrorCode
from openfeature.flag_evaluation import FlagResolutionDetails, FlagValueType, Reason
from openfeature.provider import AbstractProvider, Metadata

from dref_django import backends
from dref_django.backends import settings as conf
from dref_django.exceptions import DRefError
from dref_django.refs.declared import known_ref
from dref_django.streams.callbacks import Subscription, call_back
from dref_django.streams.hub import FeedStatus, get_hub, status_callbacks

from .flag import Flag, flag_for, flags_of, on_flag_change
from .rollout import FOR_NOBODY, Decision

V = TypeVar("V")

_VISITOR: Final = "dref_django.visitor"
"""The attribute of a context that holds what `context_of` was given."""


def context_of(who: object) -> EvaluationContext:
    """Returns the context for a Django request or user, so that rules can use groups, staff status and cookies."""
    return EvaluationContext(attributes={_VISITOR: cast(Any, who)})


class DRefProvider(AbstractProvider):
    """Resolves the flags of one back end: as booleans, or as strings (the name of the visitor's variant).

    Without `context_of()`, the targeting key is treated as a user's primary key, as in `Flag.on(key)`.
    """

    def __init__(self, using: str = conf.DEFAULT_ALIAS) -> None:
        super().__init__()
        self._using = using
        self._is_stale = False
        self._subscriptions: dict[str, list[Subscription[Any]]] = {}
        """The subscriptions that emit change events, by the name of each evaluated flag."""
        self._mutex = threading.Lock()

    def get_metadata(self) -> Metadata:
        return Metadata("dref_django")

    # --- events -------------------------------------------------------------------------------------------------

    def initialize(self, evaluation_context: EvaluationContext) -> None:
        """Reads all flags, so that no evaluation waits. Raises if the back end is unreachable; flags are then off."""
        try:
            get_hub(backends.get_backend(self._using)).start()
            for flag in flags_of(self._using):
                self._flag(flag.name).explain("")
        except DRefError:
            self._is_stale = True
            raise
        finally:
            status_callbacks.append(self._on_status)

    def shutdown(self) -> None:
        if self._on_status in status_callbacks:
            status_callbacks.remove(self._on_status)
        with self._mutex:
            while self._subscriptions:
                for subscription in self._subscriptions.popitem()[1]:
                    subscription.close()

    def _on_status(self, alias: str, status: FeedStatus) -> None:
        if alias == self._using:
            call_back(lambda: self._announce_status(status is not FeedStatus.READY))

    def _announce_status(self, is_stale: bool) -> None:
        if is_stale and not self._is_stale:
            self.emit_provider_stale(
                ProviderEventDetails(message="the back end cannot be reached; the last known rules still apply")
            )
        elif self._is_stale and not is_stale:
            self.emit_provider_ready(ProviderEventDetails())
        self._is_stale = is_stale

    def _flag(self, name: str) -> Flag:
        flag = flag_for(name, self._using)
        if name not in self._subscriptions:
            with self._mutex:
                if name not in self._subscriptions:
                    self._subscriptions[name] = on_flag_change(self._announce, [flag])
        return flag

    def _announce(self, flag: Flag) -> None:
        self.emit_provider_configuration_changed(ProviderEventDetails(flags_changed=[flag.name]))

    # --- evaluation ---------------------------------------------------------------------------------------------

    def resolve_boolean_details(
        self, flag_key: str, default_value: bool, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[bool]:
        return self._boolean(flag_key, default_value, self._flag(flag_key).explain(_who(evaluation_context)))

    async def resolve_boolean_details_async(
        self, flag_key: str, default_value: bool, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[bool]:
        return self._boolean(flag_key, default_value, await self._flag(flag_key).aexplain(_who(evaluation_context)))

    def resolve_string_details(
        self, flag_key: str, default_value: str, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[str]:
        return self._string(flag_key, default_value, self._flag(flag_key).explain(_who(evaluation_context)))

    async def resolve_string_details_async(
        self, flag_key: str, default_value: str, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[str]:
        return self._string(flag_key, default_value, await self._flag(flag_key).aexplain(_who(evaluation_context)))

    def resolve_integer_details(
        self, flag_key: str, default_value: int, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[int]:
        return self._other_type(flag_key, default_value)

    def resolve_float_details(
        self, flag_key: str, default_value: float, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[float]:
        return self._other_type(flag_key, default_value)

    def resolve_object_details(
        self,
        flag_key: str,
        default_value: Sequence[FlagValueType] | Mapping[str, FlagValueType],
        evaluation_context: EvaluationContext | None = None,
    ) -> FlagResolutionDetails[Sequence[FlagValueType] | Mapping[str, FlagValueType]]:
        return self._other_type(flag_key, default_value)

    def _boolean(self, name: str, default: bool, decision: Decision) -> FlagResolutionDetails[bool]:
        if self._is_unknown(name, decision):
            return _failed(default, ErrorCode.FLAG_NOT_FOUND, name)
        return FlagResolutionDetails(decision.on, reason=decision.reason, variant=decision.variant or None)

    def _string(self, name: str, default: str, decision: Decision) -> FlagResolutionDetails[str]:
        """Resolves to the visitor's variant, or to the caller's default if the flag is off for the visitor."""
        if self._is_unknown(name, decision):
            return _failed(default, ErrorCode.FLAG_NOT_FOUND, name)
        if decision.on and not decision.variant:
            return _failed(default, ErrorCode.TYPE_MISMATCH, name)
        return FlagResolutionDetails(
            decision.variant or default, reason=decision.reason, variant=decision.variant or None
        )

    def _other_type(self, name: str, default: V) -> FlagResolutionDetails[V]:
        is_unknown = self._is_unknown(name, self._flag(name).explain(""))
        return _failed(default, ErrorCode.FLAG_NOT_FOUND if is_unknown else ErrorCode.TYPE_MISMATCH, name)

    def _is_unknown(self, name: str, decision: Decision) -> bool:
        """Whether the flag is neither declared nor stored. Needs no round trip: the evaluation has cached it."""
        return (
            decision is FOR_NOBODY
            and known_ref(name, self._using) is None
            and self._flag(name).for_everybody.peek() is None
        )


def _who(context: EvaluationContext | None) -> Any:
    if context is None:
        return ""
    key = {} if context.targeting_key is None else {"key": context.targeting_key}
    return context.attributes.get(_VISITOR) or {**context.attributes, **key}


_MESSAGES: Final = {
    ErrorCode.FLAG_NOT_FOUND: "the flag {!r} is neither declared nor stored",
    ErrorCode.TYPE_MISMATCH: "the flag {!r} is a boolean; as text it is the name of its variant, if it has any",
}


def _failed(default: V, code: ErrorCode, name: str) -> FlagResolutionDetails[V]:
    message = _MESSAGES[code].format(name)
    return FlagResolutionDetails(default, reason=Reason.ERROR, error_code=code, error_message=message)
