"""Lets yosys find its own executable where ``/proc/self/exe`` is missing, which is fatal to it.

In a pod, only a job's first process has that link: docs/design/sandbox-and-signing.md.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

# The kernel also passes each program the path by which it was started: getauxval(3).
_READLINK = r"""
#define _GNU_SOURCE
#include <fcntl.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <sys/auxv.h>
#include <unistd.h>

ssize_t readlink(const char *link, char *to, size_t room) {
  char own[PATH_MAX];
  if (strcmp(link, "/proc/self/exe")) return readlinkat(AT_FDCWD, link, to, room);
  if (!realpath((const char *)getauxval(AT_EXECFN), own)) return -1;
  size_t size = strlen(own) < room ? strlen(own) : room;
  memcpy(to, own, size);
  return (ssize_t)size;
}
"""


def is_proc_self_exe_error(output: str) -> bool:
    """Return whether yosys's `output` shows that it failed to read /proc/self/exe."""
    return 'readlink("/proc/self/exe") failed' in output


def build_preload_environment(folder: Path) -> dict[str, str]:
    """Build a library in `folder` that emulates /proc/self/exe; return its LD_PRELOAD setting."""
    library = folder / "own_path.so"
    command = ["gcc", "-shared", "-fPIC", "-x", "c", "-", "-o", str(library)]
    subprocess.run(command, input=_READLINK.encode(), check=True)
    return {"LD_PRELOAD": str(library)}
