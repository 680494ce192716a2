"""Builds the bubblewrap command (bwrap(1)) that starts a zygote, or a single job.

A zygote is a process that imports the libraries once, and then forks each sandbox job.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path

from tinymlaas.sandbox import python_paths
from tinymlaas.sandbox.namespace_rights import no_sandbox_error
from tinymlaas.sandbox.step_limits import Limits
from tinymlaas.system import tool_paths

_SYSTEM = ("/bin", "/sbin", "/lib", "/lib32", "/lib64", "/libx32")
_CONFIGURATION = ("/etc/ld.so.cache", "/etc/ld.so.conf", "/etc/ld.so.conf.d", "/etc/alternatives")
# Libraries read the number and kind of the processors here.
_PROCESSORS = "/sys/devices/system/cpu"
_UNKNOWN_USER = "1000"  # the user id and group id inside the sandbox
_IMPORT_BYTES = str(64 << 20)
JOB = "/job"  # mount point of each job's own tmpfs; not /tmp, which may contain our environment
SHM = "/dev/shm"  # noqa: S108 - the job's own
SHM_BYTES = 64 << 20
_ZYGOTE_ARGUMENTS = (
    # Not --proc: as root that covers parts of it, and then no job could mount its own. Only the
    # zygote sees this one, and it never gets any input.
    *("--bind", "/proc", "/proc"),
    # For libraries that need a writable folder when they are imported; jobs never see it.
    *("--size", _IMPORT_BYTES, "--tmpfs", JOB),
)


def command(
    program: Sequence[str], readable: Sequence[Path], one_job: Limits | None = None
) -> list[str]:
    """Return the command that runs `program` in the sandbox, with the folders `readable` visible.

    The program is a zygote, or the supervisor of `one_job` with these limits.

    Raises:
        Failure: bubblewrap is not installed.
    """
    bwrap_path = shutil.which("bwrap")
    if bwrap_path is None:
        raise no_sandbox_error(remedy="apt-get install bubblewrap")
    return [
        bwrap_path,
        "--unshare-all",
        "--die-with-parent",
        *("--uid", _UNKNOWN_USER, "--gid", _UNKNOWN_USER),
        *("--hostname", "sandbox"),
        *("--cap-drop", "ALL"),
        "--clearenv",
        *_setenv_options(),
        *_system_mount_options(),
        *("--dev", "/dev"),
        # Mapping /dev/zero could give anonymous shared memory, which `seccomp` otherwise forbids.
        *("--dev-bind", "/dev/null", "/dev/zero"),  # not /dev/shm, which has no limit
        *("--tmpfs", "/tmp"),  # noqa: S108 - inside, and read-only in the end
        *(_ZYGOTE_ARGUMENTS if one_job is None else _standalone_job_options(one_job)),
        *_bind_options({*python_paths.paths_to_mount(), *tool_paths.user_toolchain_folders()}),
        *(part for path in readable for part in ("--ro-bind", str(path), str(path))),
        *("--remount-ro", "/dev"),
        *("--remount-ro", "/tmp"),  # noqa: S108
        *("--remount-ro", "/"),
        *("--chdir", "/"),
        *program,
    ]


def _standalone_job_options(limits: Limits) -> tuple[str, ...]:
    """Return the bubblewrap options that give a standalone job its own /proc and tmpfs mounts.

    A job that is forked from a zygote sets these up itself (see `supervise`).
    """
    return (
        "--as-pid-1",
        *("--proc", "/proc", "--remount-ro", "/proc"),
        *("--perms", "0700", "--size", str(limits.files), "--tmpfs", JOB),
        *("--perms", "0700", "--size", str(SHM_BYTES), "--tmpfs", SHM),
    )


def sandbox_environment() -> dict[str, str]:
    """Return the environment variables for processes in the sandbox.

    Only the search paths of Python modules and tools are derived from the host's environment.
    """
    toolchains = tool_paths.variable_for_jobs()
    return {
        **({tool_paths.VARIABLE: toolchains} if toolchains else {}),
        "PATH": os.pathsep.join(map(str, tool_paths.folders())),
        "HOME": JOB,
        "TMPDIR": JOB,
        "LANG": "C.UTF-8",
        "PYTHONPATH": os.pathsep.join(map(str, python_paths.search_path())),
        "PYTHONHASHSEED": "0",
        "PYTHONDONTWRITEBYTECODE": "1",
        "ORT_DISABLE_TELEMETRY": "1",  # whoever imports onnxruntime: see `models.ort`
    }


def _setenv_options() -> Iterator[str]:
    for name, value in sandbox_environment().items():
        yield from ("--setenv", name, value)


def _system_mount_options() -> Iterator[str]:
    yield from ("--ro-bind", "/usr", "/usr")
    for path in map(Path, _SYSTEM):
        if path.is_symlink():
            yield from ("--symlink", str(path.readlink()), str(path))
        elif path.is_dir():
            yield from ("--ro-bind", str(path), str(path))
    for path in map(Path, (*_CONFIGURATION, _PROCESSORS)):
        if path.exists():
            yield from ("--ro-bind", str(path), str(path))


def _bind_options(paths: set[Path]) -> Iterator[str]:
    """Yield bubblewrap's read-only bind options for `paths`, skipping paths already visible."""
    for path in sorted(paths):
        covered = path.is_relative_to("/usr") or not paths.isdisjoint(path.parents)
        if not covered and path.exists():
            yield from ("--ro-bind", str(path), str(path))
