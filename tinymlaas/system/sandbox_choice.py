"""Holds the argument `sandbox` of a call of the Python API, for as long as that call lasts.

It is a context variable, so another thread's call is not affected, and a thread that was not
given the choice has the sandbox.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import ParamSpec, TypeVar, cast

from tinymlaas.contract.errors import UsageError

FLAG = "--no-sandbox"
VARIABLE = "TINYMLAAS_NO_SANDBOX"
WAY_ON = (
    f"only for files that you trust, add {FLAG}, or set {VARIABLE}=1: a malicious model can then "
    "run code with all your rights"
)
"""How to go on where there is no sandbox, and at what risk."""

_Parameters = ParamSpec("_Parameters")
_Result = TypeVar("_Result")
_chosen: ContextVar[bool | None] = ContextVar("sandbox", default=None)


def get_choice() -> bool | None:
    """Return whether the caller wants the sandbox; None if that is left to the environment."""
    return _chosen.get()


@contextlib.contextmanager
def use_sandbox(is_wanted: bool | None) -> Iterator[None]:
    """Within the context, run this thread's jobs with or without the sandbox; None changes nothing.

    Raises:
        UsageError: `is_wanted` is no truth value.
    """
    if is_wanted is not None and not isinstance(is_wanted, bool):
        raise UsageError(f"`sandbox` is True or False, not {str(is_wanted)[:40]!r}")
    before = _chosen.set(get_choice() if is_wanted is None else is_wanted)
    try:
        yield
    finally:
        _chosen.reset(before)


def bind_choice(function: Callable[_Parameters, _Result]) -> Callable[_Parameters, _Result]:
    """Return `function` so that it has this thread's choice, on whichever thread it is called."""
    is_wanted = get_choice()

    @functools.wraps(function)
    def call(*arguments: _Parameters.args, **keywords: _Parameters.kwargs) -> _Result:
        with use_sandbox(is_wanted):
            return function(*arguments, **keywords)

    return call


def takes_choice(function: Callable[_Parameters, _Result]) -> Callable[_Parameters, _Result]:
    """Decorate a function of the Python API, so that its keyword `sandbox` holds while it runs."""

    @functools.wraps(function)
    def call(*arguments: _Parameters.args, **keywords: _Parameters.kwargs) -> _Result:
        with use_sandbox(cast("bool | None", keywords.get("sandbox"))):
            return function(*arguments, **keywords)

    return call
