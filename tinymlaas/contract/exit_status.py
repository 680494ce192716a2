"""Distinguishes a process that was killed from outside from one that failed on its input."""

from __future__ import annotations

import re
import signal

from tinymlaas.contract.errors import MachineFault

# What an operator, a service manager or the out-of-memory killer sends. A program's own faults
# raise others, such as SIGSEGV. POSIX fixes these numbers; Windows lacks some of the names.
_OUTSIDE_SIGNALS = {1: "SIGHUP", 2: "SIGINT", 3: "SIGQUIT", 9: "SIGKILL", 15: "SIGTERM"}
_DESCRIPTION = "(Hangup|Interrupt|Quit|Killed|Terminated)"  # strsignal(3) of the same signals
_REPORTS = (
    f"fatal error: {_DESCRIPTION} signal terminated program",  # gcc
    rf"internal compiler error: {_DESCRIPTION} \(program",  # older versions, such as avr-gcc 5
    rf"fatal error: ld terminated with signal \d+ \[{_DESCRIPTION}\]",  # gcc's collect2
    f"error: unable to execute command: {_DESCRIPTION}",  # clang
    r"terminating on signal \d+",  # QEMU, which then exits with status 0
    "fatal error: cannot execute '",  # gcc has lost cc1 or the assembler
    "error while loading shared libraries",  # ld.so
)
# A program's name begins the line, so that a quoted line of source code does not match.
_REPORT = rf"(?m)^[\w./+-]+: ({'|'.join(_REPORTS)}).*"


def is_killed_from_outside(status: int | None) -> bool:
    """Return whether an exit status shows an external kill. Signals are negative statuses."""
    return status is not None and -status in _OUTSIDE_SIGNALS


def raise_if_machine_fault(name: str, status: int, stderr: str = "") -> None:
    """Raise if the exit `status` or `stderr` of the process `name` blames the machine.

    Raises:
        MachineFault: it or its child got a signal from outside, or a part of it is missing.
    """
    if is_killed_from_outside(status):
        raise MachineFault(
            f"{name} was killed by {_OUTSIDE_SIGNALS[-status]}. Check the machine's load and free "
            "memory, and try again"
        )
    if stderr and (report := re.search(_REPORT, stderr)):
        raise MachineFault(report[0])


def pass_on_outside_signal(status: int) -> None:
    """If a child process was killed from outside, kill this process with the same signal.

    A compiler's program calls this, so that a killed tool is not taken for a refusal of the model.
    """
    if is_killed_from_outside(status):
        signal.raise_signal(-status)
