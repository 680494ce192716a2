"""Kills a process with all its descendants on Windows, by a job object in place of a group.

https://learn.microsoft.com/windows/win32/procthread/job-objects; the numbers are from winnt.h.
"""

from __future__ import annotations

import contextlib
import ctypes
import functools
import struct
import sys
import threading
from collections.abc import Iterator
from typing import Any

_PROCESS_SET_QUOTA = 0x100
_PROCESS_TERMINATE = 0x1
_EXTENDED_LIMIT_INFORMATION = 9
_KILL_ON_JOB_CLOSE = 0x2000
# JOBOBJECT_EXTENDED_LIMIT_INFORMATION, of which only LimitFlags is set.
_LIMITS = struct.pack("@16xI2NINII48x4N", _KILL_ON_JOB_CLOSE, *[0] * 10)
_KILLED = 1  # the exit code of the killed processes

_lock = threading.Lock()
_jobs: dict[int, ctypes.c_void_p] = {}


@functools.cache
def _kernel() -> Any:
    if sys.platform != "win32":
        raise OSError("only Windows has job objects")
    kernel = ctypes.WinDLL("kernel32")
    kernel.CreateJobObjectW.restype = kernel.OpenProcess.restype = ctypes.c_void_p
    return kernel


@contextlib.contextmanager
def contain(pid: int) -> Iterator[None]:
    """Put the process `pid` into a job, which Windows kills when the context or we end."""
    kernel = _kernel()
    job = ctypes.c_void_p(kernel.CreateJobObjectW(None, None))
    kernel.SetInformationJobObject(job, _EXTENDED_LIMIT_INFORMATION, _LIMITS, len(_LIMITS))
    with _open_process(pid) as process:
        kernel.AssignProcessToJobObject(job, process)  # fails for one that has ended already
    with _lock:
        _jobs[pid] = job
    try:
        yield
    finally:
        with _lock:
            _jobs.pop(pid, None)
            kernel.CloseHandle(job)


def kill(pid: int) -> None:
    """Kill the process `pid` and its descendants, if it is within `contain`."""
    with _lock:
        if (job := _jobs.get(pid)) is not None:
            _kernel().TerminateJobObject(job, _KILLED)
            with _open_process(pid) as process:  # in case Windows did not let it into the job
                _kernel().TerminateProcess(process, _KILLED)


@contextlib.contextmanager
def _open_process(pid: int) -> Iterator[ctypes.c_void_p]:
    rights = _PROCESS_SET_QUOTA | _PROCESS_TERMINATE
    process = ctypes.c_void_p(_kernel().OpenProcess(rights, False, pid))
    try:
        yield process
    finally:
        _kernel().CloseHandle(process)
