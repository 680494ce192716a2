"""Runs one sandbox job in its own bubblewrap, on systems that forbid nested namespaces.

    python -m tinymlaas.sandbox.standalone_job CONNECTION MODULE...

Ubuntu's AppArmor profile `bwrap-userns-restrict` denies all capabilities to what bubblewrap starts.
So bubblewrap itself makes the namespaces and mounts, and this program is the job's supervisor.
"""

from __future__ import annotations

import contextlib
import importlib
import signal
import socket
import sys

from tinymlaas.sandbox import supervise
from tinymlaas.sandbox.frames import receive_modules
from tinymlaas.system import startup


def main(arguments: list[str]) -> None:
    """Import the Python modules that a sandbox job needs, then supervise that job."""
    descriptor, *preload = arguments
    connection = socket.socket(fileno=int(descriptor))
    with startup.pause_gc_for_imports():
        for name in (*preload, *receive_modules(connection)):
            with contextlib.suppress(Exception):  # the job itself reports a missing module
                importlib.import_module(name)
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # a SIGINT from a job must not end us
    supervise.supervise(connection, None, mounted=True)


if __name__ == "__main__":
    main(sys.argv[1:])
