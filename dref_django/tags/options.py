"""Rejects a tag's keyword argument that was meant as an option, and would silently become an HTML attribute."""

from collections.abc import Callable, Iterable
from functools import cache
from typing import Final
lazy from difflib import get_close_matches

from django.template import TemplateSyntaxError

from dref_django.core.introspection.signatures import signature_of

from .charts import dref_chart
from .elements import OPTIONS
from .page import STATES, dref_status
from .presence import dref_presence
from .progress import dref_progress
from .values import dref_flag, dref_value

_OF_A_VALUE: Final = (*OPTIONS, "using", "field", "window", "of", "step")
_BEYOND_PARAMETERS: Final[dict[Callable[..., object], tuple[str, ...]]] = {
    dref_value: _OF_A_VALUE,
    dref_chart: (*_OF_A_VALUE, "kind", "label"),
    dref_flag: ("using",),
    dref_presence: ("using",),
    dref_progress: ("using",),
    dref_status: tuple(STATES),
}
"""The tags that take HTML attributes, each with the options that it reads from its `**` parameter."""
_OF_BLOCKS: Final = ("every", "key", "url", "shared")
_HTML: Final = frozenset({"action", "content", "for", "form", "href", "rel", "role", "style", "title"})
"""HTML attributes whose names resemble those of options."""
_SIMILARITY: Final = 0.75
"""The share of two names that must match for one to be a misspelling of the other. "jion" and "join" have 0.75."""


def check_options(tag: str, function: Callable[..., object], given: Iterable[str]) -> None:
    """Raises `TemplateSyntaxError` if a name in `given` is another tag's option, or a misspelling of this tag's."""
    if function not in _BEYOND_PARAMETERS:  # Django rejects all that it doesn't know
        return
    own = _options_of(function)
    for name in given:
        if name in own or name in _HTML or name.endswith("_"):
            continue
        if name in _all_options():
            advice = f"Its options are {', '.join(sorted(own))}."
        elif meant := _misspelled(name, own):
            advice = f"Did you mean {meant}=?"
        else:
            continue
        raise TemplateSyntaxError(f"{tag} has no option {name}=. {advice} For an HTML attribute, write {name}_=.")


def _misspelled(name: str, options: Iterable[str]) -> str:
    """Returns the option that `name` resembles, or ""."""
    prefix, underscore, _ = name.lower().partition("_")
    if underscore:  # `data_template` and `x_text` are attributes, but `max_feild` is not
        options = [option for option in options if option.startswith(prefix + underscore)]
    return "".join(get_close_matches(name.lower(), options, n=1, cutoff=_SIMILARITY))


@cache
def _options_of(function: Callable[..., object]) -> frozenset[str]:
    parameters = signature_of(function).parameters.values()
    named = {each.name for each in parameters if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)}
    return frozenset(named - {"context", "content"}).union(_BEYOND_PARAMETERS[function])


@cache
def _all_options() -> frozenset[str]:
    return frozenset(_OF_BLOCKS).union(*map(_options_of, _BEYOND_PARAMETERS))
