"""Gives processes that only compute long turns on a processor.

A dozen processes share the processors, and Linux changes between them every few milliseconds.
Each change spoils the caches, which costs such tests about 7% of their time. Processes that
exchange messages keep the short turns: a simulated UART would wait a turn for each byte.
"""

import ctypes
import os
import platform
import struct

_SCHED_SETATTR = {"x86_64": 314, "aarch64": 274}  # glibc has no function for it before 2.41
_LONG_NANOSECONDS = 20_000_000


def use(*, long: bool) -> None:
    """Set the turns of this thread and of all that it starts; a kernel may ignore or refuse it.

    See sched_setattr(2); `sched_runtime` is the length of a turn since Linux 6.12.
    """
    if number := _SCHED_SETATTR.get(platform.machine()):
        policy, runtime = (os.SCHED_BATCH, _LONG_NANOSECONDS) if long else (os.SCHED_OTHER, 0)
        attributes = struct.pack("IIQiIQQQ", 48, policy, 0, os.nice(0), 0, runtime, 0, 0)
        ctypes.CDLL(None).syscall(number, 0, attributes, 0)
