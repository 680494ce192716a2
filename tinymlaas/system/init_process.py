"""Passes on signals and reaps orphans where a farm's process is the first of a container.

The kernel drops a signal for process 1 unless it has a handler. So an entry point forks before its
slow imports: SIGTERM then ends the child also while it is starting.

A process whose parent has ended becomes a child of process 1, and stays as a zombie until process 1
waits for it. Each task of a worker may leave such orphans (guardians, sandboxes), which would use
up the container's process ids. Python waits only for processes that it started.
"""

from __future__ import annotations

import contextlib
import os
import signal

_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


def fork_if_pid_1() -> bool:
    """If this is a container's process 1, fork, and return True in the child; else False.

    Process 1 then reaps orphans, forwards signals, and exits with its child's status.
    """
    if os.getpid() != 1:
        return False
    signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)  # no signal is lost before handlers exist
    child = os.fork()
    if child != 0:
        for number in _SIGNALS:
            signal.signal(number, lambda number, _: _forward_signal(child, number))
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)
    if child != 0:
        _reap_until_exit(child)
    return True


def _forward_signal(child: int, number: int) -> None:
    with contextlib.suppress(ProcessLookupError):  # the child has just ended
        os.kill(child, number)


def _reap_until_exit(child: int) -> None:
    while True:
        pid, status = os.wait()
        if pid == child:
            code = os.waitstatus_to_exitcode(status)
            # A negative code is a signal, which shells report as 128 plus its number.
            os._exit(code if code >= 0 else 128 - code)
