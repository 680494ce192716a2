"""Calls Linux functions that Python 3.11 lacks: namespaces, mounts, capabilities, prctl.

The numbers are from the kernel's user-space headers (linux/sched.h, sys/mount.h, linux/prctl.h,
linux/capability.h). See unshare(2), mount(2), prctl(2), capset(2).
"""

from __future__ import annotations

import ctypes
import functools
import os

CLONE_NEWNS = 0x00020000
CLONE_NEWCGROUP = 0x02000000
CLONE_NEWUTS = 0x04000000
CLONE_NEWIPC = 0x08000000
CLONE_NEWUSER = 0x10000000
CLONE_NEWPID = 0x20000000
CLONE_NEWNET = 0x40000000
CLONE_NEWTIME = 0x00000080
ALL_NAMESPACES = (
    CLONE_NEWNS
    | CLONE_NEWCGROUP
    | CLONE_NEWUTS
    | CLONE_NEWIPC
    | CLONE_NEWUSER
    | CLONE_NEWPID
    | CLONE_NEWNET
)

MS_RDONLY = 1
MS_NOSUID = 2
MS_NODEV = 4
MS_NOEXEC = 8
MS_REMOUNT = 32
MS_REC = 1 << 14
MS_PRIVATE = 1 << 18
_MS_BIND = 4096
_MS_MOVE = 8192

_PR_SET_PDEATHSIG = 1
_PR_SET_DUMPABLE = 4
_PR_SET_NO_NEW_PRIVS = 38
_PR_CAPBSET_DROP = 24
_PR_CAP_AMBIENT = 47
_PR_CAP_AMBIENT_CLEAR_ALL = 4
_CAPABILITY_VERSION_3 = 0x20080522
_LAST_CAPABILITY = 63
_SYS_PIDFD_OPEN = 434  # on all processors


@functools.cache
def libc() -> ctypes.CDLL:
    """Return the C library. It is loaded at first use, as other systems import this module too."""
    return ctypes.CDLL(None, use_errno=True)


def _check(result: int, operation: str) -> None:
    if result != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{operation}: {os.strerror(number)}")


def unshare(flags: int) -> None:
    """Move to new namespaces of the kinds in `flags`. Raises OSError."""
    _check(libc().unshare(flags), "unshare")


def mount(kind: str, mount_point: str, flags: int, options: str = "") -> None:
    """Mount a file system of `kind` at `mount_point`. Raises OSError."""
    data = options.encode() or None
    _check(
        libc().mount(kind.encode(), mount_point.encode(), kind.encode(), flags, data),
        f"mount {mount_point}",
    )


def bind_mount(source: str, mount_point: str) -> None:
    """Bind-mount `source` at `mount_point`. Raises OSError."""
    _check(
        libc().mount(source.encode(), mount_point.encode(), None, _MS_BIND, None),
        f"bind {mount_point}",
    )


def bind_read_only(source: str, mount_point: str, flags: int) -> None:
    """Bind-mount `source` at `mount_point`, read-only. Raises OSError."""
    bind_mount(source, mount_point)
    flags |= MS_REMOUNT | _MS_BIND | MS_RDONLY
    _check(libc().mount(None, mount_point.encode(), None, flags, None), f"remount {mount_point}")


def move_mount(source: str, mount_point: str) -> None:
    """Move the mount at `source` to `mount_point`. Raises OSError."""
    _check(
        libc().mount(source.encode(), mount_point.encode(), None, _MS_MOVE, None),
        f"move {mount_point}",
    )


def make_mounts_private() -> None:
    """Keep our mounts invisible to other namespaces."""
    _check(libc().mount(b"none", b"/", None, MS_REC | MS_PRIVATE, None), "mount --make-rprivate")


def die_with_parent(signal: int) -> None:
    """Have the kernel send us `signal` when our parent ends."""
    _check(libc().prctl(_PR_SET_PDEATHSIG, signal, 0, 0, 0), "prctl PR_SET_PDEATHSIG")


def pidfd_open(pid: int) -> int:
    """Return a descriptor of a process; conda's Pythons lack `os.pidfd_open`. Raises OSError."""
    descriptor = int(libc().syscall(_SYS_PIDFD_OPEN, pid, 0))
    _check(min(descriptor, 0), "pidfd_open")
    return descriptor


def forbid_tracing() -> None:
    """Prevent other processes of our user from tracing us or reading our memory."""
    _check(libc().prctl(_PR_SET_DUMPABLE, 0, 0, 0, 0), "prctl PR_SET_DUMPABLE")


def set_no_new_privs() -> None:
    """Ignore set-user-id bits in programs that we start; a seccomp filter requires it."""
    _check(libc().prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), "prctl PR_SET_NO_NEW_PRIVS")


class _CapabilityHeader(ctypes.Structure):
    _fields_ = [("version", ctypes.c_uint32), ("pid", ctypes.c_int)]


class _CapabilitySets(ctypes.Structure):
    _fields_ = [
        ("effective", ctypes.c_uint32),
        ("permitted", ctypes.c_uint32),
        ("inheritable", ctypes.c_uint32),
    ]


def drop_capabilities() -> None:
    """Permanently drop all of this process's Linux capabilities."""
    for capability in range(_LAST_CAPABILITY + 1):
        libc().prctl(_PR_CAPBSET_DROP, capability, 0, 0, 0)  # fails for unknown ones
    libc().prctl(_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0)
    header = _CapabilityHeader(_CAPABILITY_VERSION_3, 0)
    # Version 3 takes two structures, for the low and the high 32 capabilities. All are zero.
    none = (_CapabilitySets * 2)()
    _check(libc().capset(ctypes.byref(header), none), "capset")


def has_per_namespace_pid_max() -> bool:
    """Return whether each pid namespace has its own kernel.pid_max (Linux 6.14)."""
    major, minor = os.uname().release.split(".")[:2]
    return (int(major), int("".join(filter(str.isdigit, minor)) or 0)) >= (6, 14)
