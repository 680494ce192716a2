"""Imports a program of ours once, and forks it for each request of `tests.support.forking`.

    python -P server.py SOCKET MODULE ROOM

A fork gets the request's arguments, variables, folder and output, and then runs and exits as
``python -m MODULE`` would. ROOM is filler, which a fork overwrites with its own command line.
"""

from __future__ import annotations

import contextlib
import ctypes
import importlib
import json
import os
import pkgutil
import runpy
import signal
import socket
import sys
from pathlib import Path
from typing import Any

from tinymlaas.system import startup

_MAX_REQUEST_BYTES = 1 << 18


def _import_commands() -> None:
    for package in ("tinymlaas.cli", "tinymlaas.client.embedded", "tinymlaas.client.farms"):
        folder = importlib.import_module(package).__path__
        for module in pkgutil.walk_packages(folder, f"{package}."):
            if not module.name.endswith(("plot", ".remote")):  # heavy, and seldom needed
                importlib.import_module(module.name)


def _preload(module: str) -> None:
    from tinymlaas.contract.base import prebuild_validators
    from tinymlaas.module.source_digest import service_sources_digest

    if module == "tinymlaas":
        _import_commands()
    else:
        importlib.import_module(f"tinymlaas.farm.{module.removesuffix('s')}")
    prebuild_validators()
    service_sources_digest()


def _await_request(requests: socket.socket) -> dict[str, Any]:
    """Serve until the tests end; return only in the fork that is to run a request."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while True:
        data, descriptors, _, _ = socket.recv_fds(requests, _MAX_REQUEST_BYTES, 3)
        if not data:
            os._exit(0)
        if os.fork() == 0:
            requests.close()
            _fork_and_report(*descriptors)
            return json.loads(data)
        for descriptor in descriptors:
            os.close(descriptor)


def _fork_and_report(reports: int, stdout: int, stderr: int) -> None:
    """Return in a child; the parent writes that child's process id, and later its exit status."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    if pid := os.fork():
        try:
            os.write(reports, b"%d\n" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
        finally:
            os._exit(0)
    os.setsid()
    os.write(reports, b"%d\n" % os.getpid())
    os.dup2(stdout, 1)
    os.dup2(stderr, 2)
    for descriptor in (reports, stdout, stderr):
        os.close(descriptor)


def _share_zygotes(folder: Path) -> None:
    """Use the sandbox's fork servers in `folder`, as the tasks of a worker use the worker's."""
    from tinymlaas.sandbox.zygotes import Settings, Zygotes, ZygoteSpec

    configure, ensure = Zygotes.configure, Zygotes.ensure_running

    def link_sockets(zygotes: Zygotes, settings: Settings) -> None:
        configure(zygotes, settings)
        if not settings.unsafe:
            shared = zygotes.settings_for_child()
            for path in filter(Path.is_socket, folder.iterdir()):
                with contextlib.suppress(FileExistsError):
                    (shared.folder / path.name).symlink_to(path)
            configure(zygotes, shared)

    def ensure_unless_shared(zygotes: Zygotes, base: ZygoteSpec) -> None:
        if zygotes.settings.unsafe or not (folder / base.socket_name).exists():
            ensure(zygotes, base)

    Zygotes.configure, Zygotes.ensure_running = link_sockets, ensure_unless_shared


def _show_in_proc(command: list[str], environment: dict[str, str]) -> None:
    """Overwrite the memory that /proc shows as ``cmdline`` and ``environ`` (proc_pid_stat(5)).

    Tests find a farm's processes by these, and check that none is left.
    """
    bounds = [int(each) for each in Path("/proc/self/stat").read_text().split()[47:51]]
    variables = [f"{name}={value}" for name, value in environment.items()]
    for words, (start, end) in ((command, bounds[:2]), (variables, bounds[2:])):
        text = os.fsencode("\0".join(words))[: end - start - 1]
        ctypes.memmove(start, text.ljust(end - start, b"\0"), end - start)


def main(descriptor: str, module: str, _room: str) -> None:
    with startup.pause_gc_for_imports():
        _preload(module)
    request = _await_request(socket.socket(fileno=int(descriptor)))
    os.environ.clear()
    os.environ.update(request["environment"])
    _show_in_proc([sys.executable, "-m", module, *request["arguments"]], request["environment"])
    os.chdir(request["folder"])
    if request["zygotes"]:
        _share_zygotes(Path(request["zygotes"]))
    sys.argv[1:] = request["arguments"]
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
