"""Tells whether the user wants the sandbox: by the environment, or in a call of the Python API.

A call's argument `sandbox` is a context variable, so another thread's call is not affected, and a
thread that was not given the choice has the sandbox.
"""

from __future__ import annotations

import contextlib
import functools
import os
from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from typing import ParamSpec, TypeVar, cast

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.quantities import on_off, parse

FLAG = "--no-sandbox"
VARIABLE = "TINYMLAAS_NO_SANDBOX"
UNSAFE_VARIABLE = "TINYMLAAS_UNSAFE_NO_SANDBOX"  # unlike `VARIABLE`, also for a farm's workers
# Unlike `FLAG`, this also applies to a farm's workers.
UNSAFE_FLAG = "--unsafe-no-sandbox"
FARM_NO_SANDBOX_HINT = (
    f"only if you trust everybody who can send jobs, add {UNSAFE_FLAG}, or set "
    f"{UNSAFE_VARIABLE}=1: a malicious model can then run code with all the farm's rights"
)
"""How a farm can go on where there is no sandbox, and at what risk."""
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


def is_disabled() -> bool:
    """Return whether the user has chosen to go without the sandbox, in this call or for all.

    Raises:
        UsageError: a variable is malformed.
    """
    is_sandbox_wanted = get_choice()
    return (
        find_disabling_variable() is not None
        if is_sandbox_wanted is None
        else not is_sandbox_wanted
    )


def find_disabling_variable() -> str | None:
    """Return the environment variable that switches the user's sandbox off, if one does.

    Raises:
        UsageError: a variable is malformed.
    """
    names = (VARIABLE, UNSAFE_VARIABLE)
    # A list, so that a malformed second variable is refused even if the first is on.
    return next(iter([name for name in names if is_on(name, os.environ)]), None)


def is_on(name: str, environment: Mapping[str, str]) -> bool:
    """Return whether the variable `name` is on; raise `UsageError` if it is malformed."""
    return parse(on_off, environment.get(name, ""), name)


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
