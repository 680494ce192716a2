"""Runs the tour on Linux without what Python lacks on Windows, and without any extra.

The names are those that Python's documentation marks "Availability: Unix" or "Linux".
"""

import ctypes
import importlib
import multiprocessing.context
import os
import runpy
import signal
import socket
import sys
import types
from pathlib import Path

from tinymlaas.system.extras import MODULES

# These know both systems, and would look for the real Windows.
LIBRARIES = (
    "asyncio concurrent.futures.thread cryptography.hazmat.primitives.asymmetric.ec jinja2 numpy "
    "numpy.random pydantic.main rich.console rich.progress ssl typer.rich_utils urllib.request "
    "uuid zoneinfo"
)
LACKING = {
    os: "O_CLOEXEC O_DIRECTORY O_NOCTTY O_NOFOLLOW O_NONBLOCK O_PATH chown fchmod fork geteuid "
    "getgid getuid killpg pidfd_open pread sched_getaffinity setsid statvfs sysconf uname",
    signal: "SIGALRM SIGCHLD SIGHUP SIGKILL SIGPIPE SIGSYS SIGUSR1 SIGXCPU pthread_sigmask",
    socket: "AF_UNIX SCM_RIGHTS SO_PEERCRED",
    multiprocessing.context: "ForkServerProcess",
}
NO_MODULES = "fcntl grp multiprocessing.forkserver pty pwd pyseccomp resource termios tty"


def become_windows() -> None:
    for name in LIBRARIES.split():
        importlib.import_module(name)
    for module, names in LACKING.items():
        for name in names.split():
            vars(module).pop(name, None)
    extras = (name for names in MODULES.values() for name in names)
    sys.modules.update(dict.fromkeys([*NO_MODULES.split(), *extras]))
    sys.modules["msvcrt"] = types.SimpleNamespace(locking=lambda *_: None, LK_LOCK=1, LK_UNLCK=0)
    ctypes.CDLL.__init__ = None
    sys.platform = "win32"


if __name__ == "__main__":
    become_windows()
    for door in (
        "tinymlaas.__main__",
        "tinymlaas.client.jobs.http.client",
        "tinymlaas.client.jobs.http.fleet",
        "tinymlaas.client.reports.page",
    ):
        importlib.import_module(door)
    runpy.run_path(str(Path(__file__).with_name("tour.py")), run_name="__main__")
