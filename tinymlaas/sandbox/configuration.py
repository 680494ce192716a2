"""Reads the sandbox's settings from the environment."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

from tinymlaas.contract.errors import UsageError
from tinymlaas.system import sandbox_choice
from tinymlaas.system.host import NeedsLinux, is_linux, system_name
from tinymlaas.system.sandbox_choice import (
    UNSAFE_VARIABLE,
    find_disabling_variable,
    is_disabled,
    is_on,
)

if TYPE_CHECKING:  # loaded when something is contained: the command line names only the variable
    from tinymlaas import sandbox


def has_job_runner() -> bool:
    """Return whether jobs may run here: this system has a sandbox, or the user does without."""
    return is_linux() or is_disabled()


def require_job_runner() -> None:
    """Refuse to go on if this system has no sandbox, unless the user has chosen to do without.

    Raises:
        NeedsLinux: names that choice, and its risk.
    """
    if not has_job_runner():
        raise NeedsLinux(
            f"there is no sandbox on {system_name()}: use a farm or Linux "
            "(docs/start/install.md#windows-and-macos); "
            f"or, {sandbox_choice.WAY_ON}"
        )


def ignore_user_choice() -> None:
    """Keep the sandbox in this process of a farm, whatever its user has chosen for own models."""
    os.environ.pop(sandbox_choice.VARIABLE, None)


def from_environment(
    environment: Mapping[str, str] = os.environ, memory: int | None = None
) -> sandbox.Settings:
    """Read a worker's sandbox settings from the environment, capping each step at `memory` bytes.

    Raises:
        UsageError: a variable is malformed; each has its reason.
    """
    from tinymlaas import sandbox
    from tinymlaas.sandbox import step_limits

    wrong: list[str] = []
    limits_by_step = dict(step_limits.DEFAULTS)
    try:
        limits_by_step = step_limits.parse(environment.get(step_limits.VARIABLE, ""))
    except UsageError as error:
        wrong += error.reasons
    unsafe = False
    try:
        unsafe = is_on(UNSAFE_VARIABLE, environment)
    except UsageError as error:
        wrong += error.reasons
    if wrong:
        raise UsageError(*wrong)
    return sandbox.Settings(step_limits.cap_memory(limits_by_step, memory), unsafe)


def configure_sandbox() -> None:
    """Configure the sandbox for the user's own work from the environment variables.

    Raises:
        UsageError: see `from_environment`.
        NeedsLinux: see `require_job_runner`.
    """
    require_job_runner()
    from tinymlaas import sandbox

    sandbox_settings = from_environment()
    off = find_disabling_variable() is not None
    sandbox.configure(replace(sandbox_settings, unsafe=off, plain=off))
