"""Runs parsers, compilers, linkers and simulators in a sandbox, isolated from the host.

`call` runs a function as a job. Its process is forked from a zygote within bubblewrap, and has
namespaces, a tmpfs and limits of its own. Only bytes go in and come out.
A zygote is a process that has imported the libraries already, so that jobs start quickly.
A user who trusts the model may choose a plain subprocess instead (`plain`).
It may use `system` and `contract`.
"""

from tinymlaas.sandbox.calls import (
    NONE,
    REASONS,
    call,
    check,
    configure,
    forks_jobs,
    on_stop,
    sandbox_kind,
    settings,
    settings_for_child,
    start_fork_server,
    stop_fork_servers,
)
from tinymlaas.sandbox.step_limits import Limits, WorkKind
from tinymlaas.sandbox.zygotes import Settings

__all__ = [
    "NONE",
    "REASONS",
    "Limits",
    "Settings",
    "WorkKind",
    "call",
    "check",
    "configure",
    "forks_jobs",
    "sandbox_kind",
    "on_stop",
    "start_fork_server",
    "stop_fork_servers",
    "settings",
    "settings_for_child",
]
