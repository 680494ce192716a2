"""Imports a program of ours once, and forks it for each request of `tests.support.forking`.

    python -P server.py SOCKET MODULE ROOM

A fork gets the request's arguments, variables, folder and output, and then runs and exits as
``python -m MODULE`` would. ROOM is filler, which a fork overwrites with its own command line.
"""

from __future__ import annotations

import contextlib
import ctypes
import functools
import importlib
import json
import os
import pkgutil
import runpy
import select
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from importlib.util import find_spec
from pathlib import Path
from types import SimpleNamespace
from typing import IO, Any, TypedDict

from tinymlaas.system import startup

_MAX_REQUEST_BYTES = 1 << 18
_ROOM = "." * 4096
_SIGNER = "tinymlaas.signer"
# What each program imports at its start, or later in most runs.
_IMPORTS = {
    "tinymlaas": (
        "tinymlaas.workers.build.evaluation.anomaly_threshold",
        "tinymlaas.workers.build.build_stages",
        "tinymlaas.workers.build.models.quantised_model",
        "tinymlaas.client.inference.sample_runs",
        "tinymlaas.client.reports.render.jobs",
        "tinymlaas.client.reports.render.reports",
        "boto3",
        "pika",
    ),
    "tinymlaas.scheduler": ("tinymlaas.farm.scheduler", "boto3"),
    "tinymlaas.workers": ("tinymlaas.farm.worker", "tinymlaas.workers.compilers.native.plugin"),
    "tinymlaas.devices": ("tinymlaas.farm.device_server",),
    _SIGNER: ("tinymlaas.module.signing.signer",),
}


class Request(TypedDict):
    """How a fork is to run."""

    arguments: list[str]
    environment: dict[str, str]
    folder: str
    zygotes: str | None  # the folder of the sandbox's fork servers that it may use


def start_server(module: str, environment: Mapping[str, str]) -> socket.socket:
    """Start the server of `module`, which ends when the returned socket is closed."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        subprocess.Popen(
            [sys.executable, "-P", __file__, str(theirs.fileno()), module, _ROOM],
            env={**environment, "ROOM": _ROOM},
            cwd=os.sep,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            pass_fds=[theirs.fileno()],
        )
    return ours


class Fork:
    """A fork of a server, with `streams` as its stdin, stdout and stderr."""

    def __init__(self, server: socket.socket, request: Request, streams: Sequence[IO[Any]]) -> None:
        reader, writer = os.pipe()
        descriptors = [writer, *(stream.fileno() for stream in streams)]
        socket.send_fds(server, [json.dumps(request).encode()], descriptors)
        os.close(writer)
        self._reports = open(reader, "rb", buffering=0)  # noqa: SIM115 - as long as this object
        if not (started := self._reports.readline()):
            raise ConnectionError("the tests' fork server has ended; see its stderr")
        self.pid = int(started)
        self.returncode: int | None = None
        self._lock = threading.Lock()

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            poll = select.poll()
            poll.register(self._reports, select.POLLIN)
            if not poll.poll(None if timeout is None else timeout * 1000):
                raise subprocess.TimeoutExpired(str(self.pid), timeout or 0)
            with self._lock:
                if self.returncode is None:
                    self.returncode = int(self._reports.readline())
        return self.returncode

    def poll(self) -> int | None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


class _ForkedSigner(Fork):
    """A signer with pipes for stdin and stdout, as `SignerProcess` asks of `subprocess.Popen`."""

    def __init__(self, server: socket.socket, command: list[str], **options: Any) -> None:
        request = Request(
            arguments=command[command.index(_SIGNER) + 1 :],
            environment=options["env"],
            folder=os.getcwd(),
            zygotes=None,
        )
        their_stdin, our_stdin = os.pipe()
        our_stdout, their_stdout = os.pipe()
        self.stdin = os.fdopen(our_stdin, "w")
        self.stdout = os.fdopen(our_stdout)
        with os.fdopen(their_stdin) as stdin, os.fdopen(their_stdout, "w") as stdout:
            super().__init__(server, request, (stdin, stdout, sys.__stderr__))

    def communicate(self) -> None:
        self.stdin.close()
        self.stdout.close()
        self.wait()


def _fork_signers() -> None:
    """Fork a program's signers too: a new one costs as much as the program's own process."""
    from tinymlaas.module.signing import signer_process

    start = functools.partial(_ForkedSigner, start_server(_SIGNER, os.environ))
    signer_process.subprocess = SimpleNamespace(**vars(subprocess) | {"Popen": start})


def _import_commands() -> None:
    for package in (
        "tinymlaas.cli",
        "tinymlaas.client.jobs.embedded",
        "tinymlaas.client.jobs.farms",
    ):
        folder = importlib.import_module(package).__path__
        for module in pkgutil.walk_packages(folder, f"{package}."):
            if not module.name.endswith(("plot", ".remote")):  # heavy, and seldom needed
                importlib.import_module(module.name)


def _preload(module: str) -> None:
    from tinymlaas.contract.base import prebuild_validators
    from tinymlaas.module.source_digest import service_sources_digest

    if module in ("tinymlaas", "tinymlaas.workers"):
        _fork_signers()
    if module == "tinymlaas":
        _import_commands()
    if module in ("tinymlaas.scheduler", "tinymlaas.workers"):
        from tinymlaas.storage.s3_client import preload_service_model

        preload_service_model()
    for name in _IMPORTS[module]:
        if find_spec(name):  # `make quick` installs fewer libraries
            importlib.import_module(name)
    prebuild_validators()
    service_sources_digest()


def _await_request(requests: socket.socket) -> Request:
    """Serve until the tests end; return only in the fork that is to run a request."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while True:
        data, descriptors, _, _ = socket.recv_fds(requests, _MAX_REQUEST_BYTES, 4)
        if not data:
            os._exit(0)
        if os.fork() == 0:
            requests.close()
            _fork_and_report(*descriptors)
            return json.loads(data)
        for descriptor in descriptors:
            os.close(descriptor)


def _fork_and_report(reports: int, *streams: int) -> None:
    """Return in a child; the parent writes that child's process id, and later its exit status."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    if pid := os.fork():
        try:
            for descriptor in streams:
                os.close(descriptor)
            os.write(reports, b"%d\n" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
        finally:
            os._exit(0)
    os.setsid()
    os.write(reports, b"%d\n" % os.getpid())
    os.close(reports)
    for number, descriptor in enumerate(streams):
        os.dup2(descriptor, number)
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
