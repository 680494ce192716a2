"""Starts our own programs as forks of one process that has imported them already.

A fork is a child of whoever starts it, with the command line, environment, folder, session and
descriptors that it was given. Only the imports are shared, which take up to a second each time.
A fork skips Python's finalisation. Tests of what a program imports, of installations, of pods and
of a running ``farm up`` start new interpreters, and so cover it.

    python -m tests.support.warm_python SOCKET ROOM_FOR_A_COMMAND_LINE
"""

from __future__ import annotations

import _posixsubprocess
import atexit
import contextlib
import ctypes
import fcntl
import functools
import importlib
import json
import os
import pkgutil
import runpy
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple, NoReturn

from tests.support import shared_zygotes, time_slices
from tinymlaas.contract.base import build_models
from tinymlaas.module.source_digest import service_digest
from tinymlaas.system import startup
from tinymlaas.workers.compilers.built_in_table import BUILT_IN

_ROOT = Path(__file__).parents[2]
_IMPORTED = (  # each with the modules below it
    *(f"tinymlaas.{name}" for name in ("cli", "client", "embedded", "signing", "farm")),
    *(entry.module for entry in BUILT_IN.values()),
    *("pyseccomp", "tinymlaas.module.exports", "tinymlaas.sandbox"),
)
_FORK = "-Xfork"  # asks for a fork; a new interpreter ignores it
PYTHON = (sys.executable, _FORK)
"""Begins a command that goes on with ``-m`` or ``-c``."""
_WORKERS = ("workers", "tinymlaas.workers")
_SERVERS = (*_WORKERS, "scheduler", "tinymlaas.scheduler", "tinymlaas.devices", "tinymlaas.signer")
_FORK_SERVER = "from multiprocessing.forkserver import"
# Python or the C library reads these when it starts, and has read ours.
_EARLY = ("PYTHON", "LANG", "LC_", "LD_")
_USUAL = {("LANG", "C.UTF-8"), ("PYTHONPATH", str(_ROOT)), *os.environ.items()}
_PR_SET_CHILD_SUBREAPER = 36
_ARG_START, _ENV_START = 48, 50  # proc(5)

_new_interpreter = _posixsubprocess.fork_exec
_template: socket.socket | None = None
_one_at_a_time = threading.Lock()


class _Start(NamedTuple):
    """What a fork is to become; `numbers` are those of the descriptors that are sent with it."""

    words: list[str]
    environment: dict[str, str]
    folder: str
    numbers: list[int]
    session: bool


def use(*, forks: bool) -> None:
    """Have `subprocess` and `multiprocessing` start forks from now on, or new interpreters."""
    subprocess._fork_exec = _posixsubprocess.fork_exec = _fork_exec if forks else _new_interpreter


def run(
    module: str,
    *arguments: str,
    folder: Path,
    environment: Mapping[str, str],
    seconds: float = 600.0,
) -> subprocess.CompletedProcess[str]:
    """Run ``python -m module arguments`` in `folder`; return its status and what it has printed."""
    return subprocess.run(
        [*PYTHON, "-m", module, *arguments],
        cwd=folder,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=seconds,
        check=False,
    )


def _fork_exec(*given: Any) -> int:
    """As CPython's `_posixsubprocess.fork_exec`, whose first 22 arguments are those of 3.11."""
    command, _, _, kept, folder, pairs, stdin, _, _, out, _, err, _, errors, _, session = given[:16]
    words = [os.fsdecode(word) for word in command]
    variables = dict(os.environ if pairs is None else (os.fsdecode(p).split("=", 1) for p in pairs))
    # process group, group, other groups, user, umask, preexec_fn
    if any(each not in (None, -1) for each in given[16:22]) or not _can_fork(words, variables):
        return _new_interpreter(*given)
    sent = {number: number if fd < 0 else fd for number, fd in enumerate((stdin, out, err))}
    sent |= {fd: fd for fd in kept if fd != errors}
    start = _Start(words, variables, os.path.abspath(folder or "."), [*sent], session)
    with _one_at_a_time:
        template, prctl = _template or _first_template(), ctypes.CDLL(None).prctl
        prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)  # the fork is made an orphan, and so our child
        try:
            socket.send_fds(template, [json.dumps(start).encode()], [*sent.values()])
            return int(template.recv(16))
        finally:
            prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


def _can_fork(words: list[str], variables: dict[str, str]) -> bool:
    if any(pair not in _USUAL for pair in variables.items() if pair[0].startswith(_EARLY)):
        return False
    match words:
        case [sys.executable, option, "-m" | "-c", *_] if option == _FORK:
            return True
        case [sys.executable, "-P", "-m", module, *_]:
            return module in _SERVERS
        case [sys.executable, "-P", "-c", code]:
            return code.startswith(_FORK_SERVER)
    return False


def _first_template() -> socket.socket:
    global _template
    _template, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    kept = {name: value for name, value in _USUAL if name == "PATH"}
    kept[shared_zygotes.VARIABLE] = os.environ[shared_zygotes.VARIABLE]
    with theirs:
        process = subprocess.Popen(
            [sys.executable, "-P", "-m", __name__, str(theirs.fileno()), " " * 1000],
            env={**kept, "LANG": "C.UTF-8", "PYTHONPATH": str(_ROOT), "ROOM": " " * 32_000},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            pass_fds=[theirs.fileno()],
        )
    atexit.register(process.kill)
    assert _template.recv(16) == b"ready"
    return _template


def _serve(parent: socket.socket) -> NoReturn:
    """Be a template: fork for the parent until it ends."""
    while True:
        asked, descriptors, _, _ = socket.recv_fds(parent, 1 << 17, 16)
        if not asked:
            os._exit(0)
        start, (told, tell) = _Start(*json.loads(asked)), os.pipe()
        if (between := os.fork()) == 0:
            if os.fork():
                os._exit(0)
            parent.close()
            if start.session:
                os.setsid()
            _become(start, descriptors, tell)
        os.close(tell)  # or a fork that dies at once would be waited for
        os.waitpid(between, 0)
        with contextlib.suppress(BrokenPipeError):
            parent.send(os.read(told, 16))
        for descriptor in (*descriptors, told):
            os.close(descriptor)


def _become(start: _Start, descriptors: list[int], ready: int) -> NoReturn:
    """Be the program, as if it had just been started; write our id to `ready` by then."""
    _, option, kind, program, *sys.argv[1:] = start.words
    spare = max(start.numbers) + 1
    _keep_only(dict(zip(start.numbers, descriptors, strict=True)) | {spare: ready})
    if program in (*_WORKERS, "tinymlaas"):  # they start signers and fork servers
        _own_template()
    sys.stdin, sys.stdout = os.fdopen(0, closefd=False), os.fdopen(1, "w", closefd=False)
    sys.stderr = os.fdopen(2, "w", buffering=1, errors="backslashreplace", closefd=False)
    os.environ.clear()
    os.environ.update(start.environment)
    _show(_ARG_START, start.words)
    _show(_ENV_START, [f"{name}={value}" for name, value in start.environment.items()])
    os.chdir(start.folder)
    tempfile.tempdir = None
    if option != "-P":
        sys.path.insert(0, start.folder)
    os.write(spare, b"%d" % os.getpid())
    os.close(spare)
    try:
        if kind == "-c":
            exec(program, {"__name__": "__main__"})
        else:
            runpy.run_module(program, run_name="__main__", alter_sys=True)
    except SystemExit as asked:
        if isinstance(asked.code, int):
            _exit(asked.code)
        raise
    _exit(0)


def _exit(status: int) -> NoReturn:
    """End as Python does, but free no object: that would copy all pages of the template."""
    threading._shutdown()
    atexit._run_exitfuncs()
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(status)


def _own_template() -> None:
    global _template  # noqa: PLW0603 - one for the process
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    if os.fork() == 0:
        ours.close()
        nothing = os.open(os.devnull, os.O_RDWR)
        _keep_only({0: nothing, 1: nothing, 2: nothing, 3: theirs.detach()})
        _serve(socket.socket(fileno=3))
    theirs.close()
    _template = ours
    use(forks=True)


def _keep_only(descriptors: dict[int, int]) -> None:
    """Give each descriptor the number that is its key, and close all others."""
    above = max(descriptors) + 1
    moved = {number: fcntl.fcntl(fd, fcntl.F_DUPFD, above) for number, fd in descriptors.items()}
    os.closerange(0, above)
    for number, descriptor in moved.items():
        os.dup2(descriptor, number)
    os.closerange(above, 1 << 20)


def _show(field: int, words: list[str]) -> None:
    """Overwrite /proc/self/cmdline or environ, whose place begins at this field of `stat`."""
    fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
    first, end = map(int, fields[field - 3 : field - 1])
    room = end - first
    ctypes.memmove(first, os.fsencode("\0".join(words))[: room - 1].ljust(room, b"\0"), room)


def _load_s3_driver() -> None:
    """Read botocore's descriptions of S3 once; each of its sessions would do so again."""
    import boto3
    from botocore.loaders import JSONFileLoader

    JSONFileLoader.load_file = staticmethod(functools.cache(JSONFileLoader().load_file))
    boto3.Session("no key", "no secret", region_name="us-east-1").client("s3").close()


def main() -> None:
    """Import all, and be the first template."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    time_slices.use(long=False)  # whichever test has started us
    with startup.importing():
        for name in _IMPORTED:
            found = importlib.import_module(name)
            for below in pkgutil.iter_modules(getattr(found, "__path__", ()), f"{name}."):
                importlib.import_module(below.name)
        build_models()
        _load_s3_driver()
        service_digest()
    shared_zygotes.use(Path(os.environ[shared_zygotes.VARIABLE]))
    parent = socket.socket(fileno=int(sys.argv[1]))
    parent.send(b"ready")
    _serve(parent)


if __name__ == "__main__":
    main()
