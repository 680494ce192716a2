"""Adapts the messages of the Python API to name keyword arguments instead of CLI flags."""

from __future__ import annotations

import functools
import inspect
import warnings
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import replace
from types import MethodType
from typing import Any, TypeVar, cast

from pydantic import BaseModel

from tinymlaas.contract.errors import TinymlaasError, UsageError
from tinymlaas.contract.requests.options import Options, unalias

F = TypeVar("F", bound=Callable[..., Any])


def python_interface(function: F) -> F:
    """Decorate a function of the Python API so that its messages name keyword arguments.

    Flags are rewritten in its errors and in its result's `remarks` and `notes`. Options that have
    no effect or may be misread cause a `UserWarning`. The command line and the HTTP API report
    these things themselves, so they bypass the decorator with `with_cli_flags`.
    """

    @functools.wraps(function)
    def call(*arguments: Any, **keywords: Any) -> Any:
        from tinymlaas.contract.requests.option_warnings import check_job
        from tinymlaas.contract.requests.spelling import PYTHON

        def spelt(messages: Iterable[str]) -> tuple[str, ...]:
            parameter_names = [
                name for name in inspect.signature(function).parameters if name != "self"
            ]
            return tuple(PYTHON(message, parameter_names) for message in messages)

        try:
            warn(check_job(unalias(keywords)), stacklevel=2)
            result = function(*arguments, **keywords)
        except TinymlaasError as error:
            error.reasons = spelt(error.reasons)
            error.args = ("; ".join(error.reasons),)
            error.hints = spelt(error.hints)
            for hint in error.hints:
                error.add_note(hint)
            raise
        fields = getattr(result, "__dict__", {})
        changed = {name: spelt(fields[name]) for name in ("remarks", "notes") if fields.get(name)}
        if not changed:
            return result
        if isinstance(result, BaseModel):
            return result.model_copy(update=changed)
        return replace(result, **changed)

    return cast(F, call)


def read_keywords(
    keywords: Mapping[str, Any], accepted_names: Collection[str], function: str
) -> Options:
    """Return the checked options in `keywords`, of which `function` takes only `accepted_names`.

    Raises:
        UsageError: one is malformed, or is not taken.
    """
    options_by_field = unalias(keywords)
    if unknown_names := [name for name in options_by_field if name not in accepted_names]:
        raise UsageError(
            f"{function} has no option `{unknown_names[0]}`: it takes {', '.join(accepted_names)}"
        )
    return Options(None, None, **options_by_field).checked()


def with_cli_flags(function: F) -> F:
    """Return a function or bound method without its decorators, so its messages keep CLI flags."""
    if isinstance(function, MethodType):
        return cast(F, MethodType(inspect.unwrap(function.__func__), function.__self__))
    return cast(F, inspect.unwrap(function))


def warn(messages: Iterable[str], *, stacklevel: int) -> None:
    """Issue each message as a `UserWarning`; `stacklevel` counts as in `warnings.warn`."""
    from tinymlaas.contract.requests.spelling import PYTHON

    for message in messages:
        warnings.warn(PYTHON(message), UserWarning, stacklevel=stacklevel + 1)
