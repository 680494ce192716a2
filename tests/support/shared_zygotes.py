"""One zygote of each kind for all tests of a run, as a worker has one for all its tasks.

Jobs are in the real sandbox, each in its own namespaces; only the imports are shared, which take
from one second (ONNX) to six (TensorFlow). External compilers, tests of the sandbox, and programs
in a new interpreter have zygotes of their own.

    python -m tests.support.shared_zygotes SOCKET MODULE...
"""

from __future__ import annotations

import contextlib
import fcntl
import importlib.util
import os
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.support import time_slices
from tinymlaas import sandbox
from tinymlaas.sandbox import calls, zygotes
from tinymlaas.sandbox.step_limits import DEFAULTS
from tinymlaas.sandbox.zygotes import Base, Settings, Zygotes

VARIABLE = "TESTS_SHARED_ZYGOTES"
_BARE = "-bare"  # ends the socket's name of a zygote without a sandbox
# A fork takes longer the more is imported, and half of all jobs only call tools. So our jobs
# go to the zygote of the first of these packages that they are in.
_PACKAGES = ("tinymlaas.toolchain", "tinymlaas.verify", "tinymlaas.workers")
# Modules that jobs import only if they need them, by a module of their zygote.
_AHEAD = {
    "tinymlaas.workers": ("tflite_micro", "onnx.reference.ops"),
    "tinymlaas.toolchain": ("elftools.elf.elffile",),
    "tinymlaas.models.quantise.warm": ("tf_keras", "tflite_micro"),
    "tvm": ("tinymlaas.workers.compilers.tvm.schedule.reschedule",),
}


def use(folder: Path, *, every: bool = True) -> None:
    """Have this process take the zygotes in `folder`, unless a test has set up its own sandbox.

    Unless `every`, it keeps its own for jobs without a sandbox and for the tests' functions.
    """
    own_connect, own_ensure, own_call = Zygotes.connect, Zygotes.ensure, sandbox.call
    usual, environment = _surroundings(), {**os.environ}

    def is_shared(settings: Settings, base: Base) -> bool:
        if base.readable or settings.limits != DEFAULTS or _surroundings() != usual:
            return False
        ours = any(name.startswith("tinymlaas.") for name in base.preload)
        return every or (ours and settings == Settings())

    def connect(self: Zygotes, base: Base) -> tuple[socket.socket, Any]:
        if not is_shared(self.settings, base):
            return own_connect(self, base)
        path = folder / (base.socket_name + _BARE * self.settings.unsafe)
        return _connected(path, base, environment), None

    def ensure(self: Zygotes, base: Base) -> None:
        if not (every and is_shared(self.settings, base)):
            own_ensure(self, base)

    def call(function: str, *args: Any, preload: Sequence[str] = (), **more: Any) -> Any:
        package = tuple(each for each in _PACKAGES if function.startswith(each))[:1]
        if is_shared(sandbox.settings(), Base(package, tuple(more.get("readable", ())))):
            preload = preload or package
        return own_call(function, *args, preload=preload, **more)

    Zygotes.connect, Zygotes.ensure, sandbox.call = connect, ensure, call
    if every:
        calls.import_ahead = lambda modules: None  # the shared ones have them


def _surroundings() -> tuple[str | None, ...]:
    return shutil.which("bwrap"), *map(os.environ.get, ("TMPDIR", "TINYMLAAS_TOOLCHAIN"))


def _connected(path: Path, base: Base, environment: dict[str, str]) -> socket.socket:
    with path.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        with contextlib.suppress(OSError):
            return zygotes._connected(path)
        path.unlink(missing_ok=True)
        subprocess.run(
            [sys.executable, "-m", __name__, str(path), *base.preload],
            cwd=Path(__file__).parents[2],
            env=environment,
            stdin=lock,  # it stays locked even if a test kills us meanwhile
            stdout=subprocess.PIPE,  # it closes once the zygote listens
            stderr=subprocess.DEVNULL,
            start_new_session=True,
            check=True,
        )
        return zygotes._connected(path)


def main() -> None:
    """Keep one zygote for as long as its folder exists, whoever has asked for it."""
    if os.fork():
        return
    path, modules = Path(sys.argv[1]), sys.argv[2:]
    ahead = [name for module in modules for name in _AHEAD.get(module, ())]
    modules += [name for name in ahead if importlib.util.find_spec(name.partition(".")[0])]
    time_slices.use(long=True)
    zygote = zygotes._Zygote(path, Base(tuple(modules)), bare=path.name.endswith(_BARE))
    for descriptor in (0, 1):
        os.dup2(2, descriptor)
    while path.parent.exists() and zygote.runs:
        time.sleep(1)
    zygote.end()


if __name__ == "__main__":
    main()
