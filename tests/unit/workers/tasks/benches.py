"""Workbenches whose compilers misbehave in every way, opened by name in the task's own process."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from pathlib import Path
from types import SimpleNamespace

from tests.support.scheduler.facts import compiler
from tinymlaas.contract.errors import RetryableFailure, StoreError, UnsupportedModel
from tinymlaas.contract.progress import Silent
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.storage.port import StoreUnavailable
from tinymlaas.workers.build.build_tools import BuildTools


class Behaviours:
    """Stands for the registry; the compiler's name says what happens."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def get(self, name: str) -> object:
        print(f"{name} says hello", flush=True)
        return getattr(self, f"_{name}")()

    def is_built_in(self, name: str) -> bool:
        return False

    def _refuses(self) -> None:
        raise UnsupportedModel("not this one")

    def _crashes(self) -> None:
        os.kill(os.getpid(), signal.SIGKILL)

    def _exits(self) -> None:
        print("something is wrong", flush=True)
        os._exit(3)

    def _sleeps(self) -> None:
        # A grandchild in a session of its own, as compilers are.
        child = subprocess.Popen(["sleep", "600"], start_new_session=True)
        from tinymlaas.system import guardian

        with guardian.guard_process_group(child.pid):
            (self.folder / "pids").write_text(f"{os.getpid()} {child.pid}")
            time.sleep(600)

    def _chatters(self) -> None:
        raise UnsupportedModel(*(["x" * 2000] * 4600))

    def _kernels(self) -> None:
        from tinymlaas.module.toolchain.kernel_objects import KernelLibrary
        from tinymlaas.targets import catalog

        files = {"k/a.c": b"int a;", "k/b.c": b"int b;"}
        target = catalog.get("host").capability_class()
        KernelLibrary(files, (), ()).get_objects([*files], target, None)
        raise UnsupportedModel("only its kernels")

    def _later(self) -> None:
        raise RetryableFailure("come again")

    def _changed(self) -> object:
        """Return a compiler that is another one now than when the worker was started."""
        now = compiler("changed").model_copy(update={"build": "f" * 64})
        return SimpleNamespace(describe=lambda: now)

    def _storeless(self) -> object:
        return SimpleNamespace(describe=compiler)


class Away(DirectoryStore):
    """A store that fails when a model is read."""

    def get(self, key):
        if key.path.startswith("blobs/"):
            raise StoreError("the store is away")
        return super().get(key)


class Frozen(DirectoryStore):
    """A store that does not answer when a model is read."""

    def get(self, key):
        if key.path.startswith("blobs/"):
            raise StoreUnavailable("read timeout")
        return super().get(key)


def open_bench(where: str) -> BuildTools:
    store = {"away": Away, "frozen": Frozen}.get(Path(where).name, DirectoryStore)(Path(where))
    return BuildTools(
        Behaviours(Path(where)), store, LocalSigner.generate(), Path(where) / "cache", Silent()
    )
