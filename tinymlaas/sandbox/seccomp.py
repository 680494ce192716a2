"""Defines the system calls that a job may make: an allow-list, compiled by libseccomp to BPF.

Any other call is refused with EPERM and reported to the job's supervisor, which logs it
(SECCOMP_RET_USER_NOTIF, seccomp_unotify(2)). A program that merely probes for a call then continues
without it. The lists come from running every step with its calls logged. They deliberately leave
out: all sockets but socket pairs, namespaces, mounts, tracing, other processes' memory, keys, BPF,
perf, io_uring, userfaultfd, modules, clocks, devices, and memory without a limit (memfd, SysV,
anonymous shared memory).
"""

from __future__ import annotations

import ctypes
import errno
import functools
import os
import struct
import tempfile
from enum import StrEnum
from typing import Any

from tinymlaas.contract.errors import NotInstalled
from tinymlaas.sandbox import linux


class Profile(StrEnum):
    """The sandbox's two seccomp filters: `TOOLS` allows running programs, `PARSE` does not."""

    PARSE = "parse"
    TOOLS = "tools"


_MEMORY = (
    "brk munmap mremap mprotect madvise mincore msync mlock munlock membarrier pkey_mprotect "
    "pkey_alloc pkey_free get_mempolicy"
)
_FILES = (
    "read write readv writev pread64 pwrite64 preadv pwritev preadv2 pwritev2 open openat openat2 "
    "creat close close_range lseek stat fstat lstat newfstatat statx access faccessat faccessat2 "
    "readlink readlinkat getdents getdents64 getcwd chdir fchdir mkdir mkdirat rmdir unlink "
    "unlinkat rename renameat renameat2 link linkat symlink symlinkat truncate ftruncate fallocate "
    "chmod fchmod fchmodat umask utime utimes utimensat futimesat fsync fdatasync sync_file_range "
    "flock dup dup2 dup3 fcntl pipe pipe2 sendfile copy_file_range splice tee statfs fstatfs "
    "fadvise64 readahead mknod mknodat ioctl getxattr lgetxattr fgetxattr listxattr chown fchown "
    "lchown fchownat syncfs"
)
_WAITING = (
    "poll ppoll select pselect6 epoll_create epoll_create1 epoll_ctl epoll_wait epoll_pwait "
    "epoll_pwait2 eventfd eventfd2 timerfd_create timerfd_settime timerfd_gettime signalfd "
    "signalfd4 futex futex_waitv nanosleep clock_nanosleep pause"
)
_SIGNALS = (
    "rt_sigaction rt_sigprocmask rt_sigreturn rt_sigpending rt_sigtimedwait rt_sigsuspend "
    "rt_sigqueueinfo rt_tgsigqueueinfo sigaltstack kill tkill tgkill alarm setitimer getitimer "
    "timer_create timer_settime timer_gettime timer_getoverrun timer_delete restart_syscall"
)
_PROCESS = (
    "getpid getppid gettid getuid geteuid getgid getegid getgroups getresuid getresgid getpgid "
    "getpgrp getsid setsid setpgid getrusage times getrlimit setrlimit prlimit64 getpriority "
    "setpriority exit exit_group wait4 waitid fork vfork set_tid_address set_robust_list "
    "get_robust_list rseq arch_prctl prctl sched_yield sched_getaffinity sched_setaffinity "
    "sched_getparam sched_getscheduler sched_get_priority_max sched_get_priority_min getcpu "
    "clock_gettime clock_getres gettimeofday time uname sysinfo getrandom personality capget "
    "pidfd_open pidfd_send_signal ioprio_get umask"
)
# For pairs of connected sockets, the only kind that a job can create.
_PAIRS = "sendmsg recvmsg sendto recvfrom shutdown getsockopt setsockopt getsockname getpeername"
_TOOLS = "execve execveat"
# Newer calls that the C library can do without, and those that QEMU (io_uring) and NumPy's OpenBLAS
# (mbind) try at each start. Users need not read about these.
_UNKNOWN = (
    "clone3 statmount listmount map_shadow_stack cachestat fchmodat2 mseal io_uring_setup mbind"
)
# What QEMU and its libnuma try at each start, and do without, by an argument and its value. These
# fail in the same quiet way; the calls with other arguments are reported.
_PROBES = (
    ("memfd_create", 1, 0x3),  # MFD_CLOEXEC | MFD_ALLOW_SEALING
    ("seccomp", 2, 0),  # no filter
    ("set_mempolicy", 0, 5),  # MPOL_PREFERRED_MANY
)
_NAMESPACES = linux.ALL_NAMESPACES | linux.CLONE_NEWTIME
_AF_UNIX = 1
_MAP_SHARED = 0x01
_MAP_ANONYMOUS = 0x20


@functools.cache
def compile_filter(profile: Profile) -> bytes:
    """Compile the seccomp filter of `profile` to BPF for this machine's processor.

    Raises:
        Failure: libseccomp is missing or too old.
    """
    try:
        import pyseccomp as libseccomp
    except (ImportError, RuntimeError, OSError) as error:
        raise NotInstalled(
            f"no sandbox: the library libseccomp cannot be loaded ({error})",
            remedy="apt-get install libseccomp2",
        ) from None
    rules = libseccomp.SyscallFilter(libseccomp.NOTIFY)
    names = [_MEMORY, _FILES, _WAITING, _SIGNALS, _PROCESS, _PAIRS]
    if profile is Profile.TOOLS:
        names.append(_TOOLS)
    for name in dict.fromkeys(" ".join(names).split()):
        if _is_known_syscall(libseccomp, name):
            rules.add_rule(libseccomp.ALLOW, name)
    # Threads and forks, but no namespaces; pairs of connected Unix sockets, but no other sockets.
    no_namespace = libseccomp.Arg(0, libseccomp.MASKED_EQ, _NAMESPACES, 0)
    rules.add_rule(libseccomp.ALLOW, "clone", no_namespace)
    # No anonymous shared memory: once its pages are released (madvise), no limit counts it.
    # Argument 3 has the flags. A call is allowed if either of the two bits is clear.
    for bit in (_MAP_ANONYMOUS, _MAP_SHARED):
        rules.add_rule(libseccomp.ALLOW, "mmap", libseccomp.Arg(3, libseccomp.MASKED_EQ, bit, 0))
    unix = libseccomp.Arg(0, libseccomp.EQ, _AF_UNIX)
    rules.add_rule(libseccomp.ALLOW, "socketpair", unix)
    for name in _UNKNOWN.split():
        if _is_known_syscall(libseccomp, name):
            rules.add_rule(libseccomp.ERRNO(errno.ENOSYS), name)
    for name, index, value in _PROBES if profile is Profile.TOOLS else ():
        probe = libseccomp.Arg(index, libseccomp.EQ, value)
        rules.add_rule(libseccomp.ERRNO(errno.ENOSYS), name, probe)
    with tempfile.TemporaryFile() as file:
        rules.export_bpf(file)
        file.seek(0)
        return file.read()


def _is_known_syscall(libseccomp: Any, name: str) -> bool:
    """Return whether this processor has a call of that name: ARM has no `open`, for example."""
    number = libseccomp.resolve_syscall(libseccomp.system_arch(), name)
    return isinstance(number, int) and number >= 0


_SYS_SECCOMP = {"x86_64": 317, "aarch64": 277, "riscv64": 277}
_SET_MODE_FILTER = 1  # SECCOMP_SET_MODE_FILTER
_NEW_LISTENER = 8  # SECCOMP_FILTER_FLAG_NEW_LISTENER


class _BpfProgram(ctypes.Structure):
    _fields_ = [("length", ctypes.c_ushort), ("filter", ctypes.c_void_p)]


def install(program: bytes) -> int:
    """Install a seccomp filter on this process; return the descriptor that reports denied calls.

    Raises:
        OSError: the kernel refuses.
    """
    program_buffer = ctypes.create_string_buffer(program, len(program))
    # The length counts BPF instructions, which have 8 bytes each.
    header = _BpfProgram(len(program) // 8, ctypes.addressof(program_buffer))
    number = _SYS_SECCOMP[os.uname().machine]
    descriptor = linux.libc().syscall(number, _SET_MODE_FILTER, _NEW_LISTENER, ctypes.byref(header))
    if descriptor < 0:
        code = ctypes.get_errno()
        raise OSError(code, f"seccomp: {os.strerror(code)}")
    return int(descriptor)


# struct seccomp_notif: u64 id, u32 pid, u32 flags, seccomp_data (i32 nr, u32 arch, u64 ip, u64[6])
_NOTIFICATION = struct.Struct("<QIIiIQ6Q")
_RESPONSE = struct.Struct("<QqiI")  # u64 id, s64 value, s32 error, u32 flags
_RECEIVE = 0xC0502100  # SECCOMP_IOCTL_NOTIF_RECV
_SEND = 0xC0182101  # SECCOMP_IOCTL_NOTIF_SEND


def deny_pending_syscall(listener: int) -> int | None:
    """Fail the system call that waits at the seccomp `listener` with EPERM, and return its number.

    Returns None if the calling process has died in the meantime.
    """
    import fcntl  # other systems import this module too

    buffer = bytearray(_NOTIFICATION.size)
    try:
        fcntl.ioctl(listener, _RECEIVE, buffer)
        identity, _, _, number, *_ = _NOTIFICATION.unpack(buffer)
        answer = bytearray(_RESPONSE.pack(identity, 0, -errno.EPERM, 0))
        fcntl.ioctl(listener, _SEND, answer)
    except OSError:  # the caller was killed meanwhile
        return None
    return int(number)


@functools.cache
def syscall_name(number: int) -> str:
    """Return the name of this processor's system call `number`."""
    import pyseccomp

    name = pyseccomp.resolve_syscall(pyseccomp.system_arch(), number)
    return name.decode() if isinstance(name, bytes) else str(name or number)
